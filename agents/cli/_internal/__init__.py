"""Helpers of the modules in `agents.cli`."""
