"""Observe this node until it is healthy after a change. Start with `gate`."""
