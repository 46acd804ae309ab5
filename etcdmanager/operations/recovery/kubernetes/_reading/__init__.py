"""Read the objects that matter to a restore from a backup, from etcd or from an API server."""
