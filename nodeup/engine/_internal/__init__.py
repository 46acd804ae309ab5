"""Helpers of the modules in `nodeup.engine`."""
