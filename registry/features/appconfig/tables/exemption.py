"""A table that only the feature levels below 7 write, and that nothing reads.

    config-exemption  level -> Exemption

It has the first release of each level, because those levels served the settings files of earlier
releases by name. Snapshots have the table, and all servers of an open upgrade write the same rows.
"""

from typing import Final

import msgspec

from registry.state.base import Transaction
from registry.state.level import state_level
from registry.state.tables import Table

#: The key of the row for each level that has ended an exemption.
_KEYS: Final = {4: "end", 5: "end-5", 6: "end-6"}
_UNUSED_LEVEL: Final = 7


class Exemption(msgspec.Struct, frozen=True):
    #: The first release that was made at the new level. Its own row may be removed some day.
    end: int


EXEMPTION: Final = Table("config-exemption", Exemption)


def end_exemption(tx: Transaction, number: int) -> None:
    """Record the number of a new release, if it is the first at its level."""
    for level, key in _KEYS.items():
        if level <= state_level(tx) < _UNUSED_LEVEL and EXEMPTION.get(tx, key) is None:
            EXEMPTION.put(tx, Exemption(number), key)
