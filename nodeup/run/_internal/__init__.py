"""Helpers of the modules in `nodeup.run`."""
