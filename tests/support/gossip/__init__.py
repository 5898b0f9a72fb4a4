"""Gossip cores and pools on a virtual network."""
