"""Health checks.

Each type of check is one module. It ends with its `CHECK_TYPE`, like those of plugins. `builtin`
lists them. Fields that are attributes of `CheckDefinition` are in `registry.config.check_types`.

`base` defines what a check receives from the agent, and its optional methods. `scheduler` decides
when a check runs and which results count. `probes` bounds the runs in flight, and keeps the agent's
own overload out of their results. `registry.agent.local` stores the results.
"""
