"""Helpers of the modules in `etcdmanager.daemon.election`."""
