"""Helpers of the modules in `nodeup.planners`."""
