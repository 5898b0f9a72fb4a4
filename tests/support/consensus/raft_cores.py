"""Raft cores in one process, driven step by step: for tests that script one exact situation.

Nothing happens automatically. `tick` advances the time, `handle` performs what the cores request in
`Ready`, `deliver` delivers messages, and `settle` repeats the last two until no work is left. A
test can hold a disk, so that its writes are never synced, and crash a server, which loses its
unsynced writes. Every message is checked when it is sent: what it promises must be durable (section
3 of the requirements).

For random schedules, see the simulation (`tests/simulation`).
"""

import random
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from registry.raft.config import RaftConfig
from registry.raft.core import RaftCore
from registry.raft.membership import decode_configuration, encode_configuration
from registry.raft.messages import (
    AnyMessage,
    AppendReply,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    HeartbeatReply,
    Peer,
    SnapshotMeta,
    VoteReply,
    VoteRequest,
    VotingRole,
)
from registry.raft.ready import RaftRole, ReadState, Ready
from registry.raft.shell.group_commit import must_sync
from support.consensus.memory_log import MemoryLog


def configuration_of(*voters: str, learners: Iterable[str] = (), index: int = 0) -> Configuration:
    """Return a configuration in which each server's host name is its id."""
    servers = [Peer(i, f"{i}:8300") for i in voters]
    servers += [Peer(i, f"{i}:8300", VotingRole.LEARNER) for i in learners]
    return Configuration(tuple(sorted(servers, key=lambda s: s.id)), index)


def configuration_entry(index: int, term: int, configuration: Configuration) -> Entry:
    return Entry(index, term, EntryKind.CONFIGURATION, encode_configuration(configuration))


def log_of(*terms: int, first: int = 1) -> list[Entry]:
    """Return a log with one command per given term; the data contains term and index."""
    return [
        Entry(index, term, EntryKind.COMMAND, f"{term}.{index}".encode())
        for index, term in enumerate(terms, first)
    ]


class BenchServer:
    """One core with its disk: `written` has all writes, `synced` only the durable ones."""

    def __init__(self, config: RaftConfig, entries: Sequence[Entry], hard_state: HardState) -> None:
        self.config = config
        self.written = MemoryLog(entries)
        self.synced = MemoryLog(entries)
        self.synced_hard_state = hard_state
        self.is_up = True
        self.holds_disk = False
        self.unsynced: list[Ready] = []
        self.committed: list[Entry] = []  # entries applied since the last start
        self.reads: list[ReadState] = []
        self.failed_reads: list[int] = []
        self.roles: list[RaftRole] = []
        self.snapshots_wanted: list[str] = []
        self.core = self._start(restarted=False)

    def _start(self, *, restarted: bool, quarantined: bool = False) -> RaftCore:
        base = self.written.snapshot_meta()
        return RaftCore(
            self.config,
            self.written,
            self.synced_hard_state,
            self.written.configuration,
            base.index if base else 0,
            random.Random(self.config.id),
            restarted=restarted,
            quarantined=quarantined,
        )

    def crash(self) -> None:
        """Stop the server. Unsynced writes are lost."""
        self.is_up = False
        self.unsynced.clear()

    def put_back(self, last_index: int) -> None:
        """Replace the disk by an earlier state, when the log ended at `last_index` (0 = a blank
        disk).

        The vote is lost.
        """
        entries = self.synced.entries(1, last_index + 1, 1 << 40) if last_index else []
        self.synced = MemoryLog(entries)
        self.synced_hard_state = HardState(entries[-1].term if entries else 0)

    def restart(self, *, config: RaftConfig | None = None, quarantined: bool = False) -> None:
        self.config = config or self.config
        base = self.synced.snapshot_meta()
        first = self.synced.first_index()
        last = self.synced.last_index()
        self.written = MemoryLog(self.synced.entries(first, last + 1, 1 << 40), base)
        self.committed.clear()
        self.is_up = True
        self.core = self._start(restarted=True, quarantined=quarantined)

    def has_durable(self, message: AnyMessage) -> bool:
        """Return whether the durable state covers what `message` promises (section 3)."""
        state = self.synced_hard_state
        if isinstance(message, VoteRequest | VoteReply) and message.pre:
            return True
        if state.term < message.term:
            return False
        if isinstance(message, VoteRequest):
            return state.term > message.term or state.voted_for == message.sender
        if isinstance(message, VoteReply) and message.granted:
            return state.term > message.term or state.voted_for == message.receiver
        if isinstance(message, AppendReply) and message.success:
            return self.synced.last_index() >= message.match_index
        return True


class Cores:
    """A group of servers and the messages between them."""

    def __init__(
        self,
        *voters: str,
        learners: Iterable[str] = (),
        outsiders: Iterable[str] = (),
        logs: dict[str, list[Entry]] | None = None,
        terms: dict[str, int] | None = None,
        trace: Callable[[str], None] | None = None,
        **settings: Any,
    ) -> None:
        """All servers start with the configuration at index 1, followed by their entries in `logs`.

        `outsiders` start empty, without a configuration. `settings` are those of `RaftConfig`.
        """
        learners = tuple(learners)
        self.settings = settings
        self.trace = trace or (lambda line: None)
        self.network: list[AnyMessage] = []
        self.lost: list[AnyMessage] = []
        self._cut: set[tuple[str, str]] = set()
        self.check_durability = True  # a test that breaks promises on purpose sets it to False
        first = configuration_entry(1, 1, configuration_of(*voters, learners=learners))
        self.servers: dict[str, BenchServer] = {}
        for server_id in (*voters, *learners):
            entries = [first, *(logs or {}).get(server_id, [])]
            term = (terms or {}).get(server_id, entries[-1].term)
            self._add(server_id, entries, HardState(term))
        for server_id in outsiders:
            self._add(server_id, [], HardState())

    def _add(self, server_id: str, entries: Sequence[Entry], hard_state: HardState) -> None:
        config = RaftConfig(id=server_id, **self.settings)
        self.servers[server_id] = BenchServer(config, entries, hard_state)

    def __getitem__(self, server_id: str) -> RaftCore:
        return self.servers[server_id].core

    # -- time and disks ----------------------------------------------------------------------

    def tick(self, *ids: str, n: int = 1) -> None:
        """Advance the named servers, or all running ones, by `n` ticks."""
        for server_id in ids or self.up:
            self[server_id].tick(n)

    def forget_leader(self, *ids: str) -> None:
        """Advance the servers by one election timeout, so that they no longer know a leader.

        Messages sent meanwhile are lost.
        """
        self.tick(*ids, n=self[self.up[0]].config.election_ticks)
        self.handle()
        self.drop()

    @property
    def up(self) -> list[str]:
        return [i for i, server in self.servers.items() if server.is_up]

    def hold_disk(self, server_id: str) -> None:
        """Stop syncing the writes of this server."""
        self.servers[server_id].holds_disk = True

    def release_disk(self, server_id: str) -> None:
        server = self.servers[server_id]
        server.holds_disk = False
        self._sync(server)

    def crash(self, server_id: str) -> None:
        self.servers[server_id].crash()

    def restart(self, server_id: str, *, quarantined: bool = False, **changes: Any) -> None:
        config = RaftConfig(id=server_id, **(self.settings | changes))
        self.servers[server_id].restart(config=config, quarantined=quarantined)

    def lose_disk(self, server_id: str, *, last_index: int = 0, quarantined: bool) -> None:
        """Crash a server and restart it with an earlier state of its disk.

        The other servers lose their connections to it, and the messages in flight.
        """
        self.crash(server_id)
        self.servers[server_id].put_back(last_index)
        self.drop(lambda m: server_id in (m.sender, m.receiver))
        for other in self.up:
            self[other].unreachable(server_id)
        self.restart(server_id, quarantined=quarantined)

    # -- messages ----------------------------------------------------------------------------

    def cut(self, sender: str, receiver: str) -> None:
        """Lose all messages from `sender` to `receiver`, including those in flight."""
        self._cut.add((sender, receiver))

    def isolate(self, *ids: str) -> None:
        """Cut the named servers off from all others."""
        for one in ids:
            for other in self.servers:
                if other not in ids:
                    self._cut |= {(one, other), (other, one)}

    def heal(self) -> None:
        self._cut.clear()

    def handle(self) -> bool:
        """Perform what every core requests. Return whether there was anything to do."""
        found = False
        for server_id in self.up:
            while self[server_id].has_ready():
                found = True
                self._execute(self.servers[server_id], self[server_id].ready())
        return found

    def deliver(self, wanted: Callable[[AnyMessage], bool] | None = None) -> bool:
        """Deliver the messages in flight, in order: all, or only those that `wanted` accepts.

        Return whether there were any.
        """
        picked = [m for m in self.network if wanted is None or wanted(m)]
        self.network = [m for m in self.network if not (wanted is None or wanted(m))]
        for message in picked:
            self.hand_over(message)
        return bool(picked)

    def hand_over(self, message: AnyMessage) -> None:
        """Deliver one message, unless the link is cut or the receiver is down."""
        receiver = self.servers.get(message.receiver)
        link = (message.sender, message.receiver)
        if receiver is None or not receiver.is_up or link in self._cut:
            self.lost.append(message)
        else:
            receiver.core.receive(message)

    def drop(self, wanted: Callable[[AnyMessage], bool] | None = None) -> list[AnyMessage]:
        """Remove messages in flight from the network, and return them."""
        dropped = [m for m in self.network if wanted is None or wanted(m)]
        self.network = [m for m in self.network if not (wanted is None or wanted(m))]
        return dropped

    def settle(self, rounds_max: int = 1000) -> None:
        """Handle and deliver until no work is left. Raises AssertionError if that never happens."""
        for _ in range(rounds_max):
            handled = self.handle()
            if not (self.deliver() or handled):
                return
        raise AssertionError("the cores never run out of work")

    def run(self, ticks: int, *ids: str) -> None:
        """Tick and settle, `ticks` times."""
        for _ in range(ticks):
            self.tick(*ids)
            self.settle()

    # -- performing a Ready --------------------------------------------------------------------

    def _execute(self, server: BenchServer, ready: Ready) -> None:
        if ready.role_change is not None:
            change = ready.role_change
            server.roles.append(change.role)
            self.trace(
                f"{server.config.id}: {change.role.value} term={change.term} "
                f"leader={change.leader_id or '?'} reason={change.reason}"
            )
        self._send(server, ready.now)
        server.written.write(ready)
        if must_sync(ready):
            self.trace(f"{server.config.id}: write {_describe_write(ready)}")
        server.unsynced.append(ready)
        if not server.holds_disk:
            self._sync(server)
        if ready.committed:
            server.committed += ready.committed
            first = ready.committed[0].index
            last = ready.committed[-1].index
            self.trace(f"{server.config.id}: commit {first}..{last}")
            server.core.applied(last)
        for read in ready.reads:
            self.trace(f"{server.config.id}: read {read.context} at {read.index}")
        for context in ready.failed_reads:
            self.trace(f"{server.config.id}: read {context} failed")
        for peer in ready.snapshots_wanted:
            self.trace(f"{server.config.id}: snapshot wanted for {peer}")
        server.reads += ready.reads
        server.failed_reads += ready.failed_reads
        server.snapshots_wanted += ready.snapshots_wanted

    def _sync(self, server: BenchServer) -> None:
        while server.unsynced:
            ready = server.unsynced.pop(0)
            server.synced.write(ready)
            server.synced_hard_state = ready.hard_state or server.synced_hard_state
            server.core.persisted(ready.token)
            self._send(server, ready.after)

    def _send(self, server: BenchServer, messages: Iterable[AnyMessage]) -> None:
        for message in messages:
            if self.check_durability:
                assert server.has_durable(message), f"sent before it was durable: {message}"
            self.network.append(message)
            self.trace(describe(message))

    # -- shortcuts ------------------------------------------------------------------------------

    def elect(self, server_id: str) -> RaftCore:
        """Make one server the leader and return its core.

        Raises AssertionError if it never wins.
        """
        for _ in range(10):
            self[server_id].campaign()
            self.settle()
            if self[server_id].role is RaftRole.LEADER:
                return self[server_id]
            self.forget_leader(*(i for i in self.up if i != server_id))
        raise AssertionError(f"{server_id} cannot be elected")

    @property
    def leaders(self) -> list[str]:
        return [i for i in self.up if self[i].role is RaftRole.LEADER]

    def terms(self, server_id: str) -> list[int]:
        """Return the terms of the written log, starting with its first entry."""
        log = self.servers[server_id].written
        return [log.term(i) or 0 for i in range(log.first_index(), log.last_index() + 1)]

    def send_snapshot(self, sender: str, receiver: str) -> SnapshotMeta:
        """Transfer a snapshot of everything that `sender` has applied, in one step."""
        meta = self.snapshot_of(sender)
        self[receiver].snapshot_received(meta, sender)
        self.settle()
        self[sender].snapshot_finished(receiver, ok=True, index=meta.index)
        self.settle()
        return meta

    def snapshot_of(self, server_id: str) -> SnapshotMeta:
        log = self.servers[server_id].written
        index = self[server_id].applied_index
        term = log.term(index)
        assert term is not None
        return SnapshotMeta(f"{term}-{index}", index, term, log.configuration_at(index))

    def compact(self, server_id: str, index: int) -> None:
        """Drop the log of one server up to `index`."""
        server = self.servers[server_id]
        server.synced.compact(index)
        server.core.compacted(server.written.compact(index))


# -- text for the trace -----------------------------------------------------------------------


def describe(message: AnyMessage) -> str:
    """Return one line with sender, receiver, type and the relevant fields."""
    kind = message.__struct_config__.tag
    fields = {
        name: getattr(message, name)
        for name in message.__struct_fields__
        if name not in ("sender", "receiver", "cluster_id")
        and name not in ("commit_term", "condition")  # only log engines use them
    }
    if isinstance(message, AppendReply | HeartbeatReply):
        fields = {k: v for k, v in fields.items() if v or k in ("term", "success", "match_index")}
        if isinstance(message, AppendReply) and not message.success:
            fields.pop("match_index")
    shown = " ".join(f"{name}={_value(value)}" for name, value in fields.items())
    return f"{message.sender} -> {message.receiver} {kind} {shown}"


def _value(value: Any) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, tuple):
        return f"[{' '.join(_describe_entry(entry) for entry in value)}]"
    if isinstance(value, SnapshotMeta):
        return value.id
    return str(value)


def _describe_entry(entry: Entry) -> str:
    kind = {EntryKind.NOOP: "noop", EntryKind.BARRIER: "barrier"}.get(entry.kind)
    if entry.kind is EntryKind.CONFIGURATION:
        servers = decode_configuration(entry).servers
        kind = ",".join(s.id if s.role is VotingRole.VOTER else f"({s.id})" for s in servers)
    text = kind or entry.data.decode("utf-8", "replace")
    return f"{entry.index}/{entry.term}:{text}"


def _describe_write(ready: Ready) -> str:
    parts = []
    if ready.hard_state is not None:
        vote = ready.hard_state.voted_for or "-"
        parts.append(f"term={ready.hard_state.term} vote={vote}")
    if ready.snapshot is not None:
        parts.append(f"snapshot={ready.snapshot.id}")
    if ready.entries:
        parts.append(f"entries={_value(ready.entries)}")
    return " ".join(parts)
