"""Act on the record of a rollout. Start with `reconciler`."""
