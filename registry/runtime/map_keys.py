"""Refuses MessagePack whose maps would be costly to build.

Python randomizes only the hashes of text and bytes. A sender can choose other keys that collide, so
that building a map takes quadratic time.
"""

import msgpack  # type: ignore[import-untyped]
import msgspec

from registry.values.sizes.limits import CALL_NUMBER_KEYS


class KeyCounter:
    """Checks the maps of one message, which is unpacked with `raw`."""

    def __init__(self) -> None:
        self._count = 0

    def add(self, pairs: list[tuple[object, object]]) -> list[tuple[object, object]]:
        """Return the pairs of a map. Raises `TooLarge` after too many keys that are not text."""
        values = [key for key, _ in pairs if type(key) is not bytes]
        while values:
            self._count += 1
            CALL_NUMBER_KEYS.validate(self._count)
            if isinstance(value := values.pop(), list | tuple):
                values += value  # each collision compares the items of such a key
        return pairs


def validate_map_keys(message: bytes) -> None:
    """Raise `TooLarge`, `ValueError` or `msgspec.DecodeError`, without building any map."""
    msgspec.msgpack.decode(message, type=msgspec.Raw)  # `unpackb` trusts the lengths of lists
    msgpack.unpackb(message, raw=True, strict_map_key=False, object_pairs_hook=KeyCounter().add)
