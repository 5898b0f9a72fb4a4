"""Health checks.

Each type of check is one module. It ends with its `CHECK_TYPE`, which declares the fields of its
definitions and how to run it, like the types of plugins. `base` defines what a check receives from
the agent, and its optional methods. `scheduler` decides when a check runs and which results count.
`registry.agent.local` stores the results.
"""

from __future__ import annotations

from importlib import import_module

from registry.hooks import CheckType

#: The modules of the built-in types. If a definition has fields of several, the first one is used.
BUILTIN = (
    "grpc",
    "http",
    "ttl",
    "tcp",
    "alias",
    "docker",
    "script",
    "udp",
    "h2ping",
    "os_service",
)


def builtin_check_types() -> list[CheckType]:
    """Return the built-in check types."""
    return [import_module(f"{__name__}.{name}").CHECK_TYPE for name in BUILTIN]
