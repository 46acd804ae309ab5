"""The parts of the report that have a format of their own."""
