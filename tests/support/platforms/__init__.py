"""Clouds, Kubernetes, and the packages of clients in other languages."""
