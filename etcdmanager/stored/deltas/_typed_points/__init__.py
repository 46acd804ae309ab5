"""Interpret the values of time options whose meaning depends on the store: backup names and long numbers.

`parse_restore_point` rejects a backup's name, so an option that does not look the backup up cannot misread it.
"""
