"""Helpers of the modules in `etcdmanager.operations.backup_queries`."""
