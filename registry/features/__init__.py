"""The built-in features: what an agent can do beyond keys, sessions, services and membership.

Each folder is one feature, with its state, endpoints and tasks. Its module `plugin` implements
hooks, and is registered like any other plugin through one line in `registry.builtins.FEATURES`.
Nothing else imports a feature, and features do not import each other. `plugins.disable` in the
configuration turns one off.

Beside the hooks of all plugins (`registry.hooks`), a feature has one hook for each layer:

    registry.state.extensions    modules with tables, commands and queries
    registry.server.extensions   calls, writes and leader tasks
    registry.agent.extensions    tasks, sync steps, lookups and metrics
    registry.http.extensions     routes, mounts, interceptors and topics of the stream

`plugin` is imported before the agent opens its ports. So it imports the other modules of its
feature inside its functions.
"""
