"""Read what the checks need: the state store, the Nodes and the release."""
