"""Helpers of the modules in `nodeup.resources`."""
