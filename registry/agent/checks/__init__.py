"""Health checks.

Each type of check is one module. The module ends with a `CHECK_TYPE`, the same kind of object that
a plugin provides. `builtin` lists the types. Fields that are attributes of `CheckDefinition` are in
`registry.config.check_types`.

`base` defines what a check receives from the agent, and its optional methods. `scheduler` decides
when a check runs and which results count. `probes` bounds the runs in flight, and keeps the agent's
own overload out of their results. `registry.agent.local` stores the results.
"""
