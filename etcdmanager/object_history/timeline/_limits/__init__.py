"""The limits of a range of the history, as --since and --until give them."""
