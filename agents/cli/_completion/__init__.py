"""Shell completion that costs nothing until the user presses Tab."""
