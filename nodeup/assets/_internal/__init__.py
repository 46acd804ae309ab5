"""Helpers of the modules in `nodeup.assets`."""
