"""Start nodeup when a rollout has work for this node, and report the configuration that the node runs."""
