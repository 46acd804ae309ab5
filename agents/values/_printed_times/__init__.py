"""Parse the times that operators paste from date, systemd and Go programs."""
