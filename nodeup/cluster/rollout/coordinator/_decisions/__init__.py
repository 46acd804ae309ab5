"""Decide the next record of a rollout, and what follows from it. No I/O. Start with `decide`."""
