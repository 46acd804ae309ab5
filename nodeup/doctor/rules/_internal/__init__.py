"""Helpers of the modules in `nodeup.doctor.rules`."""
