"""Implements `registry.plugin_api`, which documents all methods, on the facade of an agent.

`actor` brings each call to the agent's event loop with the right token. The other modules turn
arguments into commands and queries, and apply the plugin's declaration. That happens on the
caller's event loop, and it guards against mistakes: a plugin's code can do all that its agent can.
What protects a cluster is the token, which the servers check. Start with `api.AgentApi`.
"""
