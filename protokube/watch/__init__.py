"""Follow single Kubernetes objects, such as this machine's Node, with one watch each and no polling."""
