"""Format and mount a node's additional volumes."""
