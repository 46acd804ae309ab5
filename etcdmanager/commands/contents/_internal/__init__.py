"""Helpers of the modules in `etcdmanager.commands.contents`."""
