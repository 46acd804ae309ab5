"""Helpers of the modules in `etcdmanager.operations.recovery.deleted_state`."""
