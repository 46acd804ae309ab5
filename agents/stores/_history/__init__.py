"""Read the previous versions and deleted objects of each kind of bucket."""
