"""Start a rollout: from the `request` through a `draft` to the `proposal` that the operator approves."""
