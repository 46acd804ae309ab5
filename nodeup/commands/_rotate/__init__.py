"""The implementation of `nodeup rotate`. Start with `keys`."""
