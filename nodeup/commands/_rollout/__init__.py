"""The implementation of `nodeup rollout`. Start with `start` or `control`."""
