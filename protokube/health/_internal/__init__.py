"""Helpers of the modules in `protokube.health`."""
