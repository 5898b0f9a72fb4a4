"""The freeze keeps the state as it is, so that another cluster can take over an exact copy.

    frozen        no command is applied, and no session is renewed; reads are still true
    handed-over   the other cluster may take writes, so only stale reads are answered,
                  and after a restart not even those

The stage is stored in the state, so it survives elections and restarts, but it is not restored from
a backup. Refused clients get the "no leader" error, so they retry. The leader's tasks pause. When
the freeze ends they restart as after an election, so sessions and leases get a full TTL.
"""

from typing import Final, Literal, override

import msgspec

from registry.errors import ServersFrozen
from registry.state.acl.declarations import needs, unfiltered
from registry.state.base import Command, Query, Refused, Transaction
from registry.state.tables import Table
from registry.state.topics import table_topic
from registry.storage.store import Reader
from registry.values.fields.bounds import Unsigned

Stage = Literal["none", "frozen", "handed-over"]

FREEZE_TOPIC: Final = table_topic("freeze")

#: The result of every command except `SetFreeze` while the state is frozen.
FROZEN: Final = Refused(ServersFrozen.REASON)

CHANGED: Final = Refused("the freeze has changed", "conflict")


class Freeze(msgspec.Struct, frozen=True, kw_only=True):
    stage: Stage = "none"
    modify_index: int = 0

    @property
    def is_on(self) -> bool:
        return self.stage != "none"


_TABLE: Table[Freeze] = Table("freeze", Freeze)
FREEZE_KEY: Final = _TABLE.key("state")


def freeze_of(reader: Reader) -> Freeze:
    return _TABLE.get(reader, "state") or Freeze()


class SetFreeze(Command[Freeze], tag="freeze-set", frozen=True, kw_only=True):
    """Set the stage of the freeze.

    The freeze's index rises even if the stage is unchanged, so that another caller's `cas_index`
    fails.
    """

    stage: Stage
    cas_index: Unsigned | None = None

    is_slow = True  # applied alone, so that the freeze already holds for the next entry
    is_rate_limited = False
    authorize = needs("operator", "write")

    @override
    def apply(self, tx: Transaction) -> Freeze | Refused:
        if self.cas_index not in (None, freeze_of(tx).modify_index):
            return CHANGED
        freeze = Freeze(stage=self.stage, modify_index=tx.index)
        _TABLE.put(tx, freeze, "state")
        tx.touch(FREEZE_TOPIC)
        return freeze


class GetFreeze(Query[Freeze], tag="freeze-get", frozen=True, kw_only=True):
    is_rate_limited = False
    waits_for = (FREEZE_TOPIC,)

    authorize = needs("operator", "read")
    visible = unfiltered

    @override
    def run(self, reader: Reader) -> tuple[int, Freeze]:
        freeze = freeze_of(reader)
        return freeze.modify_index, freeze
