"""Receive changes from etcd, and check that they continue a chain."""
