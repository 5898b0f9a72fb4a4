"""Computes what a reload changes: the differences between two loaded configurations.

`plan_reload` is a pure function that returns a report. Each difference in it is applied now, waits
for a restart, or is ignored. `reloaded_config` returns the keys that apply after the reload.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from registry.api_objects.agent import ChangeOutcome, ItemChange, ItemKind, ReloadObject
from registry.config.features import with_features_off
from registry.config.final_config import OWN_ADDRESSES
from registry.config.key_table import KEYS
from registry.config.loader import LoadedConfig
from registry.config.merge import flattened, key_name, with_field_of
from registry.config.tls import listeners
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from registry.redaction import redact_urls
from registry.values.definitions import CheckDefinition, ServiceDefinition, WatchDefinition
from registry.values.text.durations import format_duration

RELOADABLE = tuple(key.attribute for key in KEYS.values() if key.reloads)
_SECRET = tuple(key.attribute for key in KEYS.values() if key.is_secret)
#: Fields that are derived from other keys. Reports skip them, or a change would appear twice.
_FILLED_IN = (
    "tls.defaults",
    "has_min_quorum",
    *(f"tagged_addresses.{tag}" for tag in OWN_ADDRESSES),
)


class TurnsOffTls(ConfigError):
    """The files are valid, but an automatic reload must not apply them."""


class ReloadItem(msgspec.Struct, frozen=True, rename="pascal"):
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
    """All differences: services, checks, watches, keys, files, plugins; each sorted by name."""

    items: tuple[ReloadItem, ...] = ()
    warnings: tuple[str, ...] = ()
    #: The keys and plugins that wait for a restart, also from earlier reloads.
    pending_restart: tuple[str, ...] = ()

    def lines(self) -> list[str]:
        """Return one log line per item, or one that says that nothing has changed."""
        return [item.text() for item in self.items] or ["nothing has changed"]

    def plain(self) -> ReloadObject:
        """Return the report in the API's spelling, for HTTP and the command line."""
        return {
            "Items": msgspec.to_builtins(list(self.items)),
            "Warnings": list(self.warnings),
            "PendingRestart": list(self.pending_restart),
        }


def plan_reload(old: LoadedConfig, new: LoadedConfig) -> ReloadReport:
    """Return the differences between `old` and `new`."""
    items = [
        *_differences("service", _by_id(old.services), _by_id(new.services)),
        *_differences("check", _by_id(old.checks), _by_id(new.checks)),
        *_differences("watch", _watches(old.watches), _watches(new.watches)),
    ]
    if old.config != new.config:
        # Hide changes that merely follow from `plugins.disable`, which is reported itself.
        off = {*old.config.plugins.disable, *new.config.plugins.disable}
        items += _keys(*(_leaves(with_features_off(each.config, off)) for each in (old, new)))
    items += _differences("key", old.ignored, new.ignored, "ignored")
    items += _differences("file", old.certificates, new.certificates)
    return ReloadReport(tuple(items), new.warnings)


def reloaded_config(old: AgentConfig, new: AgentConfig) -> AgentConfig:
    """Return `old` with the reloadable keys of `new`: the configuration until the next restart."""
    for path in (*RELOADABLE, "has_min_quorum"):
        old = with_field_of(old, new, path)
    return old


def validate_automatic_reload(old: AgentConfig, new: AgentConfig) -> None:
    """Raise `TurnsOffTls` if a listener would lose its certificate, its CA or a verification."""
    if lost := set(_tls_switches(old)).difference(_tls_switches(new)):
        raise TurnsOffTls(
            f"an automatic reload never turns off TLS ({min(lost)}). "
            "Undo the edit, or apply it with `registry reload`"
        )


def _tls_switches(config: AgentConfig) -> Iterator[str]:
    """Yield the keys that turn on TLS or a verification. `ca_file` also stands for `ca_path`."""
    for path, settings in listeners(config):
        for key in ("cert_file", "verify_incoming", "verify_outgoing", "verify_server_hostname"):
            if getattr(settings, key, False):
                yield f"{path}.{key}"
        if settings.has_authority:
            yield f"{path}.ca_file"


def _by_id(definitions: Sequence[ServiceDefinition | CheckDefinition]) -> dict[str, Any]:
    return {each.id or each.name: each for each in definitions}


def _watches(watches: Sequence[WatchDefinition]) -> dict[str, WatchDefinition]:
    """Key the watches by their type and subject. Duplicates get a number."""
    named: dict[str, WatchDefinition] = {}
    numbers: dict[str, int] = {}
    for watch in watches:
        base = name = watch.label
        while name in named:
            numbers[base] = number = numbers.get(base, 1) + 1
            name = f"{base} #{number}"
        named[name] = watch
    return named


def _differences(
    kind: ItemKind, old: dict[str, Any], new: dict[str, Any], outcome: ChangeOutcome = "applied"
) -> Iterator[ReloadItem]:
    for name in sorted(old.keys() | new.keys()):
        if old.get(name) == new.get(name):
            continue
        if name in old:
            yield ReloadItem(kind, name, "changed" if name in new else "removed", outcome)
        else:
            yield ReloadItem(kind, name, "added", outcome)


def _keys(old: dict[str, Any], new: dict[str, Any]) -> Iterator[ReloadItem]:
    for item in _differences("key", old, new):
        path = item.name
        outcome: ChangeOutcome = "applied" if _is_under(path, RELOADABLE) else "needs restart"
        detail = "" if _is_under(path, _SECRET) else f"{_render(old, path)} -> {_render(new, path)}"
        yield ReloadItem("key", _path_in_file(path), item.change, outcome, detail)


def _leaves(config: AgentConfig) -> dict[str, Any]:
    """Return the values to compare, by the path of their field."""
    leaves = flattened(msgspec.to_builtins(config))
    if not config.has_min_quorum:
        del leaves["autopilot.min_quorum"]  # it repeats `bootstrap_expect`
    return {
        path: value
        for path, value in leaves.items()
        if value != {} and not _is_under(path, _FILLED_IN)
    }


def _is_under(path: str, tops: Sequence[str]) -> bool:
    return any(path == top or path.startswith(f"{top}.") for top in tops)


def _path_in_file(path: str) -> str:
    """Return the path as in files, where durations have no `_ns`."""
    return ".".join(key_name(name) for name in path.split("."))


def _render(leaves: Mapping[str, Any], path: str) -> str:
    if path not in leaves:
        return "none"
    value = leaves[path]
    if _path_in_file(path) != path and isinstance(value, int):
        return format_duration(value)
    return redact_urls(msgspec.json.encode(value).decode())
