"""Helpers of the modules in `agents.codec`."""
