"""Give the commands that act on the leader's reports the same verdict about them as `status` shows."""
