"""Measure the latency of etcd's disk, and decide whether it is slow."""
