"""The syntax of the built-in types of checks, and which type a definition selects.

Their runners are in `registry.agent.checks`.
"""

from typing import TYPE_CHECKING, Literal, NamedTuple

import msgspec

from registry.values.definitions import CheckDefinition

if TYPE_CHECKING:
    from registry.hooks import CheckType


class CheckField(msgspec.Struct, frozen=True):
    """A field of check definitions that belongs to a built-in type of check.

    `name` is the field's name in files, in lower case with underscores, such as "max_age". HTTP
    clients write it without underscores: "MaxAge". They may also keep the underscores, unless
    `CheckDefinition` itself has the field. Case never matters.

    A duration arrives as nanoseconds. A field that a definition omits is absent from
    `plugin_settings`, so read it with `get`.
    """

    name: str
    kind: Literal[
        "string", "bool", "int", "duration", "strings", "map", "header", "any", "ints"
    ] = "string"
    file_names: tuple[str, ...] = ()  # aliases in configuration files, in lower case
    http_names: tuple[str, ...] = ()  # aliases in HTTP requests, in lower case
    api_name: str = ""  # the spelling in the OpenAPI document; by default derived from `name`


class CheckSyntax(NamedTuple):
    """What reading and validating a definition needs to know about a type of check.

    Consul spreads a check's settings over several `fields` of the definition. A plugin's type has
    no `fields`, because all its settings are the value of its `key`.

    `selected_by` lists the attributes of `CheckDefinition` that select the type, if they are not
    named like the key. `schedule` says whether a definition needs an interval, a TTL, or neither.
    """

    key: str
    fields: tuple[CheckField, ...]
    selected_by: tuple[str, ...] = ()
    schedule: Literal["interval", "ttl", "none"] = "interval"


def syntax_of(kind: CheckType | CheckSyntax) -> CheckSyntax:
    """Return how definitions write this type of check."""
    if isinstance(kind, CheckSyntax):
        return kind
    syntax = getattr(kind, "syntax", None)  # see `registry.agent.checks.base.builtin_type`
    return syntax if isinstance(syntax, CheckSyntax) else CheckSyntax(kind.key, fields=())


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
