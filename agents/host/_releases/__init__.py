"""The supported operating system releases. `table` has one entry for each, and `release` describes an entry."""
