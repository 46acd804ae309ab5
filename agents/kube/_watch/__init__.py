"""Keep a watch of the Kubernetes API going. Start with `loop`."""
