"""Implements `registry.plugin_api`, which documents all methods, on the facade of an agent.

A plugin may call the API from any event loop. `actor` moves each call to the agent's loop and adds
the right token. The other modules turn arguments into commands and queries, and check them against
the permissions that the plugin has declared. Start with `api.AgentApi`.

That check only guards against mistakes, because a plugin's code can do all that its agent can. The
cluster is protected by the token, which the servers check.
"""
