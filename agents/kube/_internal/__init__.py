"""Helpers of the modules in `agents.kube`."""
