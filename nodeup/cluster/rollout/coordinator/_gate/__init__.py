"""The health gate, which must be open before every disruption. Start with `check`."""
