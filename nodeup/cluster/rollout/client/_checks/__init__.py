"""The checks that refuse a plan, or warn about it."""
