"""Bring nodes back in line with the cluster after etcd was restored, whichever tool restored it."""
