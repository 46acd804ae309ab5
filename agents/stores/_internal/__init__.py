"""Helpers of the modules in `agents.stores`."""
