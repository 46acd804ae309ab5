"""Helpers of the modules in `etcdmanager.stored.backups.storage`."""
