"""A protection that was in effect ends only when a setting turns it off.

Files can lose a setting in many ways, so this compares the settings, and not the files. The agent
stores them in its data directory (`registry.agent.files.protections`).
Source: operations.md, "Turn off a protection".
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from registry.config.merge import flattened, merged, nested
from registry.errors import ConfigError

_ACL: Final = "acl.enabled"
_DENY: Final = "acl.default_policy"
_WRITERS: Final = "http_config.allow_write_http_from"
_BLOCKED: Final = "http_config.block_endpoints"
_HTTP_PORT: Final = "ports.http"  # the protection is that the port is closed
_OUTGOING: Final = "tls.internal_rpc.verify_outgoing"
_HOSTNAME: Final = "tls.internal_rpc.verify_server_hostname"

#: The key of each protection, and the more general key that can also turn it off.
_GENERAL: Final = {
    _ACL: _ACL,
    _DENY: _ACL,
    _WRITERS: _WRITERS,
    _BLOCKED: _BLOCKED,
    _HTTP_PORT: _HTTP_PORT,
    "tls.internal_rpc.verify_incoming": "tls.defaults.verify_incoming",
    _OUTGOING: "tls.defaults.verify_outgoing",
    _HOSTNAME: "tls.defaults.verify_server_hostname",
    "tls.https.verify_incoming": "tls.defaults.verify_incoming",
}
#: The protections that a reload does not change.
_UNTIL_RESTART: Final = (_ACL, _DENY, _WRITERS, _BLOCKED, _HTTP_PORT)
#: How HCL writes "off", where that is not `false`.
_OFF: Final = {_DENY: '"allow"', _WRITERS: "[]", _BLOCKED: "[]", _HTTP_PORT: "8500"}


class Protections(msgspec.Struct, frozen=True):
    """What a configuration says about its protections."""

    #: Whether each key means "on". A key that no source sets is missing.
    written: dict[str, bool] = {}
    #: The part of `written` that comes from flags, which `registry validate` cannot see.
    of_flags: dict[str, bool] = {}
    #: How many sources turn each key off, also if another source overrides them.
    offs: dict[str, int] = {}
    #: The list of `block_endpoints` of each file that blocks something.
    blocked_by_files: list[list[str]] = []
    #: The same for the flags.
    blocked_by_flags: list[list[str]] = []

    def turned_on(self) -> list[str]:
        """Return the keys of the protections that are on."""
        return list(filter(self._is_on, _GENERAL))

    def _is_on(self, key: str) -> bool:
        general = self.written.get(_GENERAL[key], False)
        if key == _DENY:
            return general and self.written.get(key, False)
        return self.written.get(key, general)

    def after_reload(self, new: Protections) -> Protections:
        """Return what is in effect after a reload, which changes only the keys of TLS."""
        written = _reloaded(self.written, new.written)
        return replace(self, written=written, offs=_reloaded(self.offs, new.offs))

    def with_flags_of(self, other: Protections) -> Protections:
        """Return the protections of these files together with the flags of `other`."""
        written = self.written | other.of_flags
        return replace(self, written=written, blocked_by_flags=other.blocked_by_flags)


def _reloaded[T](old: Mapping[str, T], new: Mapping[str, T]) -> dict[str, T]:
    kept = {key: value for key, value in old.items() if key in _UNTIL_RESTART}
    return kept | {key: value for key, value in new.items() if key not in _UNTIL_RESTART}


def protection_keys(values: Mapping[str, Any]) -> dict[str, bool]:
    """Return `Protections.written` for merged keys that have their current names."""
    leaves = flattened(values)
    keys = (key for key in (*_GENERAL, *_GENERAL.values()) if key in leaves)
    return {key: _means_on(key, leaves[key]) for key in keys}


def _means_on(key: str, value: Any) -> bool:
    return bool(value <= 0 if key == _HTTP_PORT else value and value != "allow")


def blocked_lists(sources: Iterable[Mapping[str, Any]]) -> list[list[str]]:
    """Return `block_endpoints` from the keys of each source, without the empty lists."""
    return [list(found) for values in sources if (found := flattened(values).get(_BLOCKED))]


def count_offs(written_by: Mapping[str, Mapping[str, bool]]) -> dict[str, int]:
    """Return `Protections.offs` for the `protection_keys` of each source."""
    return dict(Counter(key for keys in written_by.values() for key in keys if not keys[key]))


def overruled_warnings(written_by: Mapping[str, Mapping[str, bool]]) -> Iterator[str]:
    """Warn of each protection that one source turns on, and a later source turns off again.

    `written_by` has the `protection_keys` of each source by its name, in the order of merging.
    """
    for key in dict.fromkeys(key for keys in written_by.values() for key in keys):
        *earlier, last = (name for name, keys in written_by.items() if key in keys)
        on = [name for name in earlier if written_by[name][key]]
        if on and not written_by[last][key] and key not in (_WRITERS, _BLOCKED):  # lists are joined
            state, change = ("open", "closes it") if key == _HTTP_PORT else ("off", "turns it on")
            yield f"{key} is {state}, although {on[-1]} {change}: {last} comes later, and wins"


def lost_protections(old: Protections, new: Protections) -> list[str]:
    """Return the key of each protection of `old` that `new` neither has nor turns off."""

    def is_newly_off(key: str) -> bool:
        # An "off" that the protection has overridden so far is no decision to end it.
        is_off = new.written.get(key) is False or key == _BLOCKED  # other lists may remain
        return is_off and new.offs.get(key, 0) > old.offs.get(key, 0)

    def is_turned_off(key: str) -> bool:
        return is_newly_off(key) or is_newly_off(_GENERAL[key])

    kept = [key for key in new.turned_on() if key != _BLOCKED or not _lacks_a_list(old, new)]
    if _HOSTNAME in kept:
        kept.append(_OUTGOING)  # it is implied
    if _ACL not in kept:
        kept.append(_DENY)  # it ends together with access control
    return [key for key in old.turned_on() if key not in kept and not is_turned_off(key)]


def _lacks_a_list(old: Protections, new: Protections) -> bool:
    """Whether a whole list of `block_endpoints` is gone, and the others do not block its paths."""
    before, now = ([*each.blocked_by_files, *each.blocked_by_flags] for each in (old, new))
    prefixes = tuple(chain.from_iterable(now))
    is_covered = all(path.startswith(prefixes) for path in chain.from_iterable(before))
    return len(now) < len(before) and not is_covered


def protections_error(lost: Sequence[str]) -> ConfigError:
    """Return one error for all `lost` keys, because a file may have each block only once."""
    off: dict[str, Any] = {}
    for key in lost:
        off = merged(off, nested(key, _OFF.get(key, "false")))
    return ConfigError(
        "this agent has run with this protection, but no file or flag sets it now. Restore it. "
        "To turn it off instead, start once with this line in a new .hcl file, and then delete "
        f"that file: {_hcl(off)}",
        field=", ".join(lost),
    )


def _hcl(keys: Mapping[str, Any]) -> str:
    return " ".join(
        f"{name} = {value}" if isinstance(value, str) else f"{name} {{ {_hcl(value)} }}"
        for name, value in keys.items()
    )
