"""The steps of a restore as operators see them."""
