"""Write the latest state of some objects into restored data."""
