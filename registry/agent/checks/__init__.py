"""Health checks.

Each type of check is one module. It ends with its `CHECK_TYPE`, which declares the fields of its
definitions and how to run it, like the types of plugins. `base` defines what a check receives from
the agent, and its optional methods. `scheduler` decides when a check runs and which results count.
`registry.agent.local` stores the results.
"""

from __future__ import annotations

from registry.agent.checks import (
    alias,
    docker,
    grpc,
    h2ping,
    http,
    os_service,
    script,
    tcp,
    ttl,
    udp,
)
from registry.hooks import CheckType


def builtin_check_types() -> list[CheckType]:
    """Return the built-in types. If a definition has fields of several, the first one is used."""
    modules = (grpc, http, ttl, tcp, alias, docker, script, udp, h2ping, os_service)
    return [module.CHECK_TYPE for module in modules]
