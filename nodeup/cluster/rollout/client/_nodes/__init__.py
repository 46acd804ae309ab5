"""Predict what a rollout means for a node: its machine, labels, taints and pods. No I/O."""
