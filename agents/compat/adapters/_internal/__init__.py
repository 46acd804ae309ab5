"""Helpers of the modules in `agents.compat.adapters`."""
