"""Helpers of the modules in `nodeup.session`."""
