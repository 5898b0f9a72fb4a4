"""What the state machine does with the commands and rows that only version 1.0 had."""

from __future__ import annotations

from urllib.parse import unquote_to_bytes

import msgspec
import pytest

from registry.raft.messages import Entry, EntryKind
from registry.state.base import Refused
from registry.state.changes import Cursor
from registry.state.kv import KvSet
from registry.state.level import RELEASE_LEVEL, RaiseLevel
from registry.state.retired.names import COMMANDS, PREFIXES, NeedsFormerVersion
from registry.state.retired.reports import FormerReport
from registry.state.tables import rows_under
from support.agents.state import Replica
from support.upgrades.stored import DIRECTORY, recorded_in

#: It has releases and a running canary.
DUMP = unquote_to_bytes(recorded_in(DIRECTORY)["1.0"].snapshot["state.bin"])
WRAPPED = {"type": "rechecked", "command": {"type": "release-purge", "number": 1}, "writes": []}


@pytest.mark.parametrize("command", [*({"type": tag} for tag in COMMANDS), WRAPPED], ids=str)
def test_a_retired_command_stops_the_server(command: object) -> None:
    machine = Replica().machine
    with pytest.raises(NeedsFormerVersion, match="entry 1 has the command"):
        machine.apply([Entry(1, 1, EntryKind.COMMAND, msgspec.msgpack.encode(command))])
    assert machine.applied_index == 0


def test_a_leaders_snapshot_with_a_canary_stops_the_server_unless_that_was_restored() -> None:
    with pytest.raises(NeedsFormerVersion, match="running canary"):
        Replica().machine.restore([DUMP])
    (leader := Replica()).restore(DUMP)
    (follower := Replica()).machine.restore([leader.dump()])
    assert follower.checksum() == leader.checksum()


def test_retired_rows_stay_until_the_level_rises_and_no_sink_sees_them_go() -> None:
    (replica := Replica()).restore(DUMP)
    machine, report = replica.machine, FormerReport(app="a", node="far", service_id="db")

    def have_rows() -> set[bool]:
        return {any(rows_under(machine.reader, prefix)) for prefix in PREFIXES.values()}

    replica.apply_all([report, RaiseLevel(to=RELEASE_LEVEL - 1)])
    assert have_rows() == {True}
    journal, start = machine.start_recording(), Cursor(machine.index, 0)
    replica.apply_all([RaiseLevel(to=RELEASE_LEVEL), KvSet(key=b"a")])
    assert isinstance(replica.apply(report), Refused)
    assert have_rows() == {False}
    while journal.note_deleted():
        pass
    assert len(journal.read(start, 100)) == 1
