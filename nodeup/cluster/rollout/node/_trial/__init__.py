"""Apply a configuration on trial, and undo it if the node becomes unhealthy. Start with `run`."""
