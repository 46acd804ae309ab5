"""Helpers of the modules in `nodeup.status`."""
