"""Read kubeconfig files as client-go does, and refresh their OIDC tokens."""
