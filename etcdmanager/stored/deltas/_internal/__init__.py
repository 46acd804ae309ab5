"""Helpers of the modules in `etcdmanager.stored.deltas`."""
