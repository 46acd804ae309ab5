"""Indexes of the cluster's Nodes and pods, which watches keep current."""
