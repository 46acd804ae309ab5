"""The text below the table of `list-backups`."""
