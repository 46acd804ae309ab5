"""Check what a new machine of each group would boot with."""
