"""The paths in the settings of a manager."""
