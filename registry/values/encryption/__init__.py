"""Descriptions of TLS certificates and gossip keys. The cryptography is in higher layers."""
