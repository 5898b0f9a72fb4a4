"""The feature level at which an application's files were released.

    config-exemption  level -> Exemption

Lower levels served more files by name (`Content.fetchable_paths`). A program may depend on such a
file, so the files of those releases stay readable.
"""

from typing import Final

import msgspec

from registry.features.appconfig.files.content import FileLevels
from registry.state.base import Transaction
from registry.state.level import state_level
from registry.state.tables import Table
from registry.storage.store import Reader

#: The key of the row for each level that has ended an exemption.
_KEYS: Final = {4: "end", 5: "end-5", 6: "end-6"}


class Exemption(msgspec.Struct, frozen=True):
    #: The first release that was made at the new level. Its own row may be removed some day.
    end: int


EXEMPTION: Final = Table("config-exemption", Exemption)


def files_level(reader: Reader, files_number: int) -> int:
    """Return the level whose rule holds for the files of a release. 0 means the next release."""
    if not files_number:
        return state_level(reader)
    rows = ((level, EXEMPTION.get(reader, key)) for level, key in _KEYS.items())
    return max((level for level, row in rows if row and files_number >= row.end), default=3)


def levels_of(old: int, new: int, reader: Reader) -> FileLevels:
    """Return the levels for comparing the files of two releases."""
    return FileLevels(files_level(reader, old), files_level(reader, new), state_level(reader))


def end_exemption(tx: Transaction, number: int) -> None:
    """Record the number of a new release, if it is the first at its level."""
    for level, key in _KEYS.items():
        if state_level(tx) >= level and EXEMPTION.get(tx, key) is None:
            EXEMPTION.put(tx, Exemption(number), key)
