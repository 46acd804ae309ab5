"""Helpers of the modules in `etcdmanager.object_history.undelete`."""
