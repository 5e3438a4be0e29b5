//! Compose files as Kubernetes objects.
