"""Helpers of the modules in `nodeup.spec`."""
