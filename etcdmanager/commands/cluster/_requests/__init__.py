"""What the commands that send a request to the leader share."""
