"""Find out how far a rotation has come, and what it does next."""
