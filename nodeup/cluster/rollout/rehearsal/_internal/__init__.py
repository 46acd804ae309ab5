"""Helpers of the modules in `nodeup.cluster.rollout.rehearsal`."""
