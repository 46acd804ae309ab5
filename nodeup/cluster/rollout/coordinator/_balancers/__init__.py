"""Take nodes out of their load balancers, and put them back."""
