"""Give obstore the credentials of each cloud."""
