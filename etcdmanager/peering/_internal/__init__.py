"""Helpers of the modules in `etcdmanager.peering`."""
