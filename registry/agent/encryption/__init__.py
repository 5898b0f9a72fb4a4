"""Protects the agent's RPC connections: `rules` from the configuration, and `auto_encrypt`."""
