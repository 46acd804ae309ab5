"""Helpers of the modules in `etcdmanager.operations.target`."""
