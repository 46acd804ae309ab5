"""What a restore means for Kubernetes: the changes that it discards, and the state of the cluster afterwards."""
