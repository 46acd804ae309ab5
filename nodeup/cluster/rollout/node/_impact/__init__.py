"""Decide whether a change needs a restart, a drain, a reboot or a new machine. Start with `rules`."""
