"""Rules for a restore that keeps the latest state of objects."""
