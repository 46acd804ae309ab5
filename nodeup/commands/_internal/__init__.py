"""Helpers of the modules in `nodeup.commands`."""
