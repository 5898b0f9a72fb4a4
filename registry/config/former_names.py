"""Translates the former names of keys, and finds the name under which a file sets a key."""

from collections.abc import Iterator, Mapping
from typing import Any

from registry.config.key_table import OLD_NAMES
from registry.config.merge import flattened, merged, nested

#: Former key names that, when set, also turn on another setting.
_IMPLIED = {
    "acl_datacenter": "acl.enabled",
    "acl_replication_token": "acl.enable_token_replication",
}


def with_new_names(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys of one source, with each former name also set under its new name.

    If a source sets both names, the new name wins. Between sources, the later source wins.
    """
    result = dict(values)
    written = flattened(values)
    for old, new in OLD_NAMES.items():
        if old in written:
            if written[old] and old in _IMPLIED:
                result = merged(nested(_IMPLIED[old], True), result)
            result = merged(nested(new, written[old]), result)
    return result


def spellings(path: str) -> Iterator[list[str]]:
    """Yield a key's current and former names, then the names of the key that it inherits from."""
    yield [path, *(old for old, new in OLD_NAMES.items() if new == path)]
    above, _, name = path.rpartition(".")
    if above in ("tls.https", "tls.internal_rpc"):
        yield from spellings(f"tls.defaults.{name}")
