"""The implementation of `nodeup apply`. Start with `steps`."""
