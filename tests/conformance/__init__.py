"""Recorded conversations with Consul 1.8.4, and the programs that replay them. See README.md."""
