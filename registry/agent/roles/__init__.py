"""The role of an agent in its cluster: a server with store and consensus, or a client.

Each role provides a backend for the facade and the gossip pools, follows the members of the LAN
pool, and has its own steps before the agent leaves.
"""
