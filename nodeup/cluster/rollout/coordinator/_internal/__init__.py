"""Helpers of the modules in `nodeup.cluster.rollout.coordinator`."""
