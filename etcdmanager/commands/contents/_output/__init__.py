"""Formatting that the commands that read a backup share."""
