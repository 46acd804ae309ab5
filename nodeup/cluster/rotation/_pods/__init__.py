"""Find and restart the pods that still use an old CA or token."""
