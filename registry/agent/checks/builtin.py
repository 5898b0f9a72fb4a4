"""The list of the built-in types of checks."""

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

_MODULES = (grpc, http, ttl, tcp, alias, docker, script, udp, h2ping, os_service)

CHECK_TYPES = tuple(module.CHECK_TYPE for module in _MODULES)
