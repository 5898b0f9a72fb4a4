"""Which files are exempt from the rule that a reader gets only files whose change counts for it.

    config-exemption  (one row) -> Exemption

Before feature level 4, a reader could fetch any file of its application by name. A program may
depend on that, so the files of those releases stay readable.
"""

from __future__ import annotations

from typing import Final

import msgspec

from registry.state.base import Transaction
from registry.state.invariants import Invariants, assert_keyed
from registry.state.level import state_level
from registry.state.tables import Table
from registry.storage.store import Reader

_LEVEL: Final = 4
_KEY: Final = "end"


class Exemption(msgspec.Struct, frozen=True):
    #: The first release that was made at the new level. Its own row may be removed some day.
    end: int


EXEMPTION: Final = Table("config-exemption", Exemption)


def is_exempt(reader: Reader, files_number: int) -> bool:
    """Whether the files that come from this release are exempt. 0 stands for the next release."""
    if not files_number:
        return state_level(reader) < _LEVEL
    row = EXEMPTION.get(reader, _KEY)
    return row is None or files_number < row.end


def counted_exemptions(old: int, new: int, reader: Reader) -> tuple[bool, bool] | None:
    """For the files of two releases: whether they are exempt. None while the upgrade is open.

    Until the finish, exempt files do not count in a comparison, or each edit of `dev.yaml` would
    count for production.
    """
    if state_level(reader) < _LEVEL:
        return None
    return is_exempt(reader, old), is_exempt(reader, new)


def end_exemption(tx: Transaction, number: int) -> None:
    """Record the number of a new release, if it is the first that is not exempt."""
    if state_level(tx) >= _LEVEL and EXEMPTION.get(tx, _KEY) is None:
        EXEMPTION.put(tx, Exemption(number), _KEY)


@Invariants
def invariants(reader: Reader) -> None:
    rows = assert_keyed(reader, EXEMPTION, lambda _: (_KEY,))
    assert not rows or state_level(reader) >= _LEVEL, "all files of lower levels are exempt"
