"""Helpers of the modules in `etcdmanager.config`."""
