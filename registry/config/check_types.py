"""The syntax of the built-in types of checks, and which type a definition selects.

Their runners are in `registry.agent.checks`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Literal, NamedTuple

from registry.hooks import CheckField, CheckRunner, CheckType
from registry.values.definitions import CheckDefinition


class CheckSyntax(NamedTuple):
    """The part of a `CheckType` that reading and validating a definition needs."""

    key: str
    fields: tuple[CheckField, ...]
    selected_by: tuple[str, ...] = ()
    schedule: Literal["interval", "ttl", "none"] = "interval"

    def run_by(self, create: Callable[[Any], CheckRunner], *, type_name: str) -> CheckType:
        return CheckType(type_name=type_name, create=create, **self._asdict())


#: Fields of all types that can use TLS.
TLS_FIELDS = (
    CheckField(
        "tls_skip_verify",
        "bool",
        file_names=("tlsskipverify",),
        http_names=("tls_skip_verify",),
    ),
    CheckField("tls_server_name", http_names=("tls_server_name",)),
)

ARGS = CheckField(
    "args", "strings", file_names=("scriptargs",), http_names=("scriptargs", "script_args")
)
GRPC = CheckSyntax(
    key="grpc",
    fields=(
        CheckField("grpc"),
        CheckField("grpc_use_tls", "bool", http_names=("grpc_use_tls",)),
        *TLS_FIELDS,
    ),
)
HTTP = CheckSyntax(
    key="http",
    fields=(
        CheckField("http"),
        CheckField("method"),
        CheckField("header", "header"),
        CheckField("body"),
        CheckField("disable_redirects", "bool", http_names=("disable_redirects",)),
        CheckField("expect_status", "ints", http_names=("expect_status",)),
        CheckField("expect_text", http_names=("expect_text",)),
        *TLS_FIELDS,
    ),
)
TTL = CheckSyntax(
    key="ttl",
    fields=(CheckField("ttl", "duration"),),
    selected_by=("ttl_ns",),
    schedule="ttl",
)
TCP = CheckSyntax(
    key="tcp",
    fields=(
        CheckField("tcp"),
        CheckField("tcp_use_tls", "bool", http_names=("tcp_use_tls",)),
        *TLS_FIELDS,
    ),
)
ALIAS = CheckSyntax(
    key="alias_service",
    fields=(CheckField("alias_node"), CheckField("alias_service")),
    selected_by=("alias_node", "alias_service"),
    schedule="none",
)
DOCKER = CheckSyntax(
    key="docker_container_id",
    fields=(
        CheckField(
            "docker_container_id",
            file_names=("dockercontainerid",),
            http_names=("docker_container_id",),
        ),
        CheckField("shell"),
        ARGS,
    ),
    schedule="ttl",  # a container without args is a TTL check; args need an interval
)
SCRIPT = CheckSyntax(key="args", fields=(ARGS,))
UDP = CheckSyntax(key="udp", fields=(CheckField("udp"), CheckField("body")))
H2PING = CheckSyntax(
    key="h2ping",
    fields=(
        CheckField("h2ping", api_name="H2PING"),
        CheckField("h2ping_use_tls", "bool", http_names=("h2ping_use_tls",)),
        *TLS_FIELDS,
    ),
)
OS_SERVICE = CheckSyntax(
    key="os_service",
    fields=(CheckField("os_service"),),
)

#: If a definition has fields of several types, the first type in this list is used.
BUILTIN = (GRPC, HTTP, TTL, TCP, ALIAS, DOCKER, SCRIPT, UDP, H2PING, OS_SERVICE)

_SELECTING_FIELDS = [(name, kind) for kind in BUILTIN for name in kind.selected_by or (kind.key,)]


def check_key(check: CheckDefinition) -> str:
    """Return the key of the check's type (`hooks.CheckType.key`)."""
    selected = _selected(check)
    return check.plugin_type or (selected[0].key if selected else "ttl")


def schedules(check: CheckDefinition) -> set[str]:
    """Return the schedule of each check type whose fields the check sets."""
    found: set[str] = {kind.schedule for kind in _selected(check)}
    if key := check.plugin_type:
        found.add(next((kind.schedule for kind in BUILTIN if kind.key == key), "interval"))
    return found


def _selected(check: CheckDefinition) -> list[CheckSyntax]:
    return [kind for name, kind in _SELECTING_FIELDS if getattr(check, name, None)]
