"""Rotate the key with which the API servers encrypt objects. Start with `config`."""
