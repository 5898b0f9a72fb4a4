"""The built-in features: what an agent can do beyond keys, sessions, services and membership.

Each folder is one feature, with its state, endpoints and tasks. Its module `plugin` implements
hooks (`registry.hooks`, `registry.plugins.feature_hooks`), and is registered like any other plugin
through one line in `registry.builtins.FEATURES`. Nothing else imports a feature, and features do
not import each other. `plugins.disable` in the configuration turns one off.

`plugin` is imported before the agent opens its ports. So it imports the other modules of its
feature inside its functions.
"""
