"""Helpers of the modules in `etcdmanager.stored.control`."""
