"""Decodes the query string of a request."""

import re
from functools import lru_cache
from urllib.parse import unquote_to_bytes

from registry.values.sizes import limits


class Parameters:
    """The decoded query string. A name may occur several times; the order is kept.

    Values are text in which U+FFFD replaces invalid UTF-8, as in JSON, so every value can be
    stored, sent and shown. `get_bytes` returns the original bytes.
    """

    __slots__ = ("_values", "names", "unblocked")

    def __init__(self, pairs: list[tuple[str, bytes]], unblocked: bytes = b"") -> None:
        #: The query string as it was sent, but without `index` and `wait`.
        self.unblocked = unblocked
        self._values: dict[str, list[bytes]] = {}
        for name, value in pairs:
            self._values.setdefault(name, []).append(value)
        self.names = self._values.keys()

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def get(self, name: str, default: str = "") -> str:
        """Return the first value of `name`, like Consul."""
        values = self._values.get(name)
        return values[0].decode("utf-8", "replace") if values else default

    def get_bytes(self, name: str) -> bytes:
        """Return the bytes of the first value of `name`, or b"" if it is missing."""
        values = self._values.get(name)
        return values[0] if values else b""

    def get_all(self, name: str) -> list[str]:
        return [value.decode("utf-8", "replace") for value in self._values.get(name, ())]

    def pairs(self) -> list[tuple[str, str]]:
        """Return a (name, value) pair for every value."""
        return [
            (name, value.decode("utf-8", "replace"))
            for name, values in self._values.items()
            for value in values
        ]


NO_PARAMETERS = Parameters([])

_BAD_ESCAPE = re.compile(rb"%(?![0-9a-fA-F]{2})")


def parse_query(raw: bytes) -> Parameters:
    """Decode the query string. Raise `ValueError` for an invalid `%` escape, or `TooLarge`."""
    if not raw:
        return NO_PARAMETERS
    return _decode_short(raw) if len(raw) <= _SHORT_BYTES else _decode(raw)


def _decode(raw: bytes) -> Parameters:
    if _BAD_ESCAPE.search(raw):
        raise ValueError("invalid URL escape in the query string")
    pairs = []
    unblocked = []
    parts = raw.replace(b";", b"&").split(b"&", limits.PARAMETERS.maximum)
    limits.PARAMETERS.validate(len(parts))
    for part in parts:
        if part:
            raw_name, _, value = part.partition(b"=")
            name = _unescaped(raw_name).decode("utf-8", "replace")
            pairs.append((name, _unescaped(value)))
            if name not in ("index", "wait"):
                unblocked.append(part)
    # `?datacenter=` is an alias of `?dc=`, which wins. Handlers and plugins read only `dc`.
    if "datacenter" in dict(pairs) and not any(name == "dc" and value for name, value in pairs):
        pairs[:0] = [("dc", value) for name, value in pairs if name == "datacenter"][:1]
    return Parameters(pairs, b"&".join(unblocked))


#: Parsed query strings up to this length, such as `stale&passing`, are cached. The limit is too low
#: for `token=` with a UUID, which keeps such tokens out of the cache.
_SHORT_BYTES = 40
_decode_short = lru_cache(maxsize=128)(_decode)


def _unescaped(raw: bytes) -> bytes:
    raw = raw.replace(b"+", b" ")
    return unquote_to_bytes(raw) if b"%" in raw else raw
