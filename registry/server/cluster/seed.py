"""Starts a cluster that has a state before its first election, so that it is never seen blank.

One server, the founder, gets the state as if it had compacted its log. The others get only the list
of voters, and refuse to vote for a server that lacks the state. So the founder leads first, and
sends them a snapshot. Both functions need an empty store on which no driver runs, and sync it.
"""

import uuid
from functools import partial
from typing import IO

from registry.errors import StorageError
from registry.raft.messages import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    LogPosition,
    Peer,
    SnapshotMeta,
)
from registry.raft.shell.disk import RECOVERED, DiskLog, ServerIdentity, TrustedStart, bootstrap
from registry.runtime.background import Unthrottled
from registry.runtime.wall_clock import now_ms
from registry.server.skipped_entries import log_failure
from registry.state.backup.restore import CHUNK_BYTES, StageChunk, SwitchState, chained
from registry.state.backup.rows import RowReader
from registry.state.base import Command
from registry.state.data_loss import MarkComplete
from registry.state.machine import SCHEMA, StateMachine, encode_command
from registry.storage.store import Store

#: The Raft term of the one server that starts with data (the founder). The other servers start in
#: term 1, so the founder wins the first election.
SEED_TERM = 2

_PREFIX = "seeded-"


def is_seeded(cluster_id: str) -> bool:
    return cluster_id.startswith(_PREFIX)


def lacks_seed(log: DiskLog) -> bool:
    """Whether the cluster started with imported data that has not reached this server yet."""
    has_state = log.last_index() > 1 or log.pending_install is not None
    return log.identity is not None and is_seeded(log.identity.cluster_id) and not has_state


def seed_founder(store: Store, server_id: str, servers: tuple[Peer, ...], dump: IO[bytes]) -> None:
    """Prepare the store of the server that starts with data: restore `dump` into it, and record
    `servers` as the cluster. Raises `StorageError`."""
    machine = StateMachine(store, report=log_failure)
    digest = b""
    rows = RowReader(SCHEMA.modules)

    def apply(command: Command) -> None:
        data = encode_command(command.stamped(now_ms()))
        entry = Entry(machine.applied_index + 1, SEED_TERM, EntryKind.COMMAND, data)
        if (refused := machine.apply([entry])[0]) is not None:
            raise StorageError(f"the first state cannot be stored: {refused.reason}")

    for number, chunk in enumerate(iter(partial(dump.read, CHUNK_BYTES), b"")):
        apply(StageChunk(number=number, data=chunk))
        digest = chained(digest, chunk)
    read_all = machine.restores.preparation(digest, rows)
    assert read_all is not None, "no other restore can come in between"
    read_all(Unthrottled())
    apply(SwitchState(digest=digest, highest_index=rows.highest_index))
    # No data was lost, so reads need not wait for the agents to register again.
    apply(MarkComplete(loss_index=machine.restore_index))
    index = machine.applied_index
    first = Configuration(tuple(sorted(servers, key=lambda server: server.id)), index)
    identity = ServerIdentity(server_id, _PREFIX + uuid.uuid4().hex[:16])
    meta = SnapshotMeta(RECOVERED, index, SEED_TERM, first)
    DiskLog(store).recover(meta, HardState(SEED_TERM), identity, "")
    store.sync()


def seed_follower(store: Store, identity: ServerIdentity, servers: tuple[Peer, ...]) -> None:
    """Prepare the store of a server that will get its data from the founder: record only `servers`.

    If `servers` omits this server, the leader must add it.
    """
    bootstrap(store, Configuration(servers), identity)
    DiskLog(store).trust(TrustedStart(vote_floor=LogPosition(SEED_TERM)))
    store.sync()
