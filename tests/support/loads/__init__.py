"""Clients that put load on a cluster, and the checks of what they saw."""
