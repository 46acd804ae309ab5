"""Stream a snapshot into a store."""
