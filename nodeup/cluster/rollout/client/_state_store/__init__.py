"""Read what kops has stored for a cluster."""

from nodeup.cluster.rollout.client._state_store.groups import read_groups

__all__ = ["read_groups"]
