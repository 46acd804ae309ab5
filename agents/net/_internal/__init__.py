"""Helpers of the modules in `agents.net`."""
