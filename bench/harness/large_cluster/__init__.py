"""The control plane of a large Kubernetes cluster."""
