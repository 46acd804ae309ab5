"""The parts of a running recorder. Start with `watch`."""
