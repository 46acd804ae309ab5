"""Check that a backup's keys are still those of the cluster."""
