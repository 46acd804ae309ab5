"""What a rollout needs from AWS: instances, launch templates and target groups."""
