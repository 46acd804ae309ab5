"""Measure and judge the health of an etcd member."""
