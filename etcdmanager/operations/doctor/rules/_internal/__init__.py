"""Helpers of the modules in `etcdmanager.operations.doctor.rules`."""
