"""Helpers of the modules in `nodeup.cluster.rotation`."""
