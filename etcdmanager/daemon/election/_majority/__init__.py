"""Elect the leader by a majority of the managers. Start with `elect`."""
