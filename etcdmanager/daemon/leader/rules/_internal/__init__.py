"""Helpers of the modules in `etcdmanager.daemon.leader.rules`."""
