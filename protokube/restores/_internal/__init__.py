"""Helpers of the modules in `protokube.restores`."""
