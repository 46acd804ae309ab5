"""Report what a configuration would change on this node. Start with `run`."""
