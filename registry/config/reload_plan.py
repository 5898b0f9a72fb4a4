"""Computes what a reload changes: the differences between two loaded configurations.

`plan_reload` is a pure function that returns a report. Each difference in it is applied now, waits
for a restart, or is ignored. `reloaded_config` returns the keys that apply after the reload.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from registry.config.definitions import CheckDefinition, ServiceDefinition, WatchDefinition
from registry.config.loading import LoadedConfig
from registry.config.merging import StructT, flattened
from registry.config.values import AgentConfig
from registry.values.durations import format_duration

ItemKind = Literal["service", "check", "watch", "key", "plugin"]
ItemChange = Literal["added", "changed", "removed"]
ChangeOutcome = Literal["applied", "needs restart", "ignored"]

#: Keys, or objects of keys, that take effect without a restart (compatibility.md, section 4.3).
RELOADABLE = (
    "acl.tokens",
    "ca_file",
    "ca_path",
    "cert_file",
    "key_file",
    "discard_check_output",
    "dns_config",
    "http_config.allowed_hosts",
    "limits.http_max_conns_per_client",
    "limits.rpc_max_burst",
    "limits.rpc_rate",
    "log_level",
    "node_meta",
    "plugins.settings",
    "recursors",
    "telemetry.prefix_filter",
)

#: Keys whose values must not appear in logs and responses.
SECRET = ("acl.tokens", "encrypt", "plugins.settings", "telemetry.circonus_api_token")


class ReloadItem(msgspec.Struct, frozen=True):
    """One difference. `detail` is "old -> new" for keys that are not secret."""

    kind: ItemKind
    name: str
    change: ItemChange
    outcome: ChangeOutcome
    detail: str = ""

    def text(self) -> str:
        detail = f" ({self.detail})" if self.detail else ""
        return f"{self.kind} {self.name}: {self.change}, {self.outcome}{detail}"


class ReloadReport(msgspec.Struct, frozen=True):
    """All differences: services, checks, watches, keys, plugins; each group sorted by name."""

    items: tuple[ReloadItem, ...] = ()
    warnings: tuple[str, ...] = ()

    def lines(self) -> list[str]:
        """Return one log line per item, or one that says that nothing has changed."""
        return [item.text() for item in self.items] or ["nothing has changed"]

    def summary(self) -> str:
        """Return the number of items by outcome, such as "2 applied, 1 needs restart"."""
        outcomes = ("applied", "needs restart", "ignored")
        counts = {name: sum(item.outcome == name for item in self.items) for name in outcomes}
        return ", ".join(f"{n} {name}" for name, n in counts.items() if n) or "nothing has changed"

    def plain(self) -> dict[str, Any]:
        """Return the report in the API's spelling, for HTTP and the command line."""
        return {
            "Items": [
                {
                    "Kind": item.kind,
                    "Name": item.name,
                    "Change": item.change,
                    "Outcome": item.outcome,
                    "Detail": item.detail,
                }
                for item in self.items
            ],
            "Warnings": list(self.warnings),
        }


def plan_reload(old: LoadedConfig, new: LoadedConfig) -> ReloadReport:
    """Return the differences between `old` and `new`."""
    items = [
        *_definitions("service", _services(old.services), _services(new.services)),
        *_definitions("check", _checks(old.checks), _checks(new.checks)),
        *_definitions("watch", _watches(old.watches), _watches(new.watches)),
    ]
    if (old.config, old.ignored) != (new.config, new.ignored):
        items += _keys(old, new)
    return ReloadReport(tuple(items), new.warnings)


def reloaded_config(old: AgentConfig, new: AgentConfig) -> AgentConfig:
    """Return `old` with the reloadable keys of `new`: the configuration until the next restart."""
    for path in RELOADABLE:
        old = _with_key_of(old, new, path.split("."))
    return old


def _with_key_of(old: StructT, new: StructT, names: list[str]) -> StructT:
    first, *rest = names
    value = getattr(new, first)
    if rest:
        value = _with_key_of(getattr(old, first), value, rest)
    return replace(old, **{first: value})


def _services(services: Sequence[ServiceDefinition]) -> dict[str, ServiceDefinition]:
    return {service.id or service.name: service for service in services}


def _checks(checks: Sequence[CheckDefinition]) -> dict[str, CheckDefinition]:
    return {check.id or check.name: check for check in checks}


def _watches(watches: Sequence[WatchDefinition]) -> dict[str, WatchDefinition]:
    """Return watches by a name made of type and subject, with a number if that is not unique."""
    named: dict[str, WatchDefinition] = {}
    for watch in watches:
        subject = watch.key or watch.prefix or watch.service or watch.name or watch.service_id
        base = name = f"{watch.type} {subject}".rstrip()
        number = 1
        while name in named:
            number += 1
            name = f"{base} #{number}"
        named[name] = watch
    return named


def _definitions(
    kind: ItemKind, old: Mapping[str, msgspec.Struct], new: Mapping[str, msgspec.Struct]
) -> Iterator[ReloadItem]:
    for name in sorted(old.keys() | new.keys()):
        if old.get(name) != new.get(name):
            yield ReloadItem(kind, name, _change(name in old, name in new), "applied")


def _change(was: bool, is_: bool) -> ItemChange:
    if was and is_:
        return "changed"
    return "added" if is_ else "removed"


def _keys(old: LoadedConfig, new: LoadedConfig) -> Iterator[ReloadItem]:
    before, after = _effective(old.config), _effective(new.config)
    for path in sorted(before.keys() | after.keys()):
        if before.get(path) == after.get(path):
            continue
        change = _change(path in before, path in after)
        outcome: ChangeOutcome = "applied" if _is_under(path, RELOADABLE) else "needs restart"
        detail = (
            "" if _is_under(path, SECRET) else f"{_shown(before, path)} -> {_shown(after, path)}"
        )
        yield ReloadItem("key", _path_in_file(path), change, outcome, detail)
    for path in sorted(old.ignored.keys() | new.ignored.keys()):
        if old.ignored.get(path) != new.ignored.get(path):
            change = _change(path in old.ignored, path in new.ignored)
            yield ReloadItem("key", path, change, "ignored")


def _effective(config: AgentConfig) -> dict[str, Any]:
    """Return the leaves by path, without addresses that follow from other keys.

    A change would otherwise be reported twice.
    """
    leaves = flattened(msgspec.to_builtins(config))
    leaves = {path: value for path, value in leaves.items() if value != {}}
    return {
        path: value
        for path, value in leaves.items()
        if not path.startswith("tagged_addresses.") or path.split(".")[1] not in _FILLED_IN
    }


_FILLED_IN = ("lan", "lan_ipv4", "lan_ipv6", "wan", "wan_ipv4", "wan_ipv6")


def _is_under(path: str, tops: Sequence[str]) -> bool:
    return any(path == top or path.startswith(f"{top}.") for top in tops)


def _path_in_file(path: str) -> str:
    """Return the path as in files, where durations have no `_ns`."""
    return ".".join(name.removesuffix("_ns") for name in path.split("."))


def _shown(leaves: Mapping[str, Any], path: str) -> str:
    if path not in leaves:
        return "none"
    value = leaves[path]
    if _path_in_file(path) != path and isinstance(value, int):
        return format_duration(value)
    return msgspec.json.encode(value).decode()
