"""Decides the next step of the switch from what the two clusters say.

Consul has no read-only mode. But a leader whose followers have stopped commits nothing more, has
applied every write that it acknowledged, and still gives a stale snapshot. So the steps are:

    ANNOUNCE        write the `Plan` into both clusters
    STOP_SPARE      stop the servers that the quorum does not need; writes go on
    PAUSE           stop the other followers; writes pause
    STOP_FOLLOWERS  only after an interruption: stop those that still run
    COPY            restore the leader's snapshot, compare, and mark the copy as verified
    STOP_LEADER     stop the last old server
    DISCARD         only if an old server is back: remove that mark
    JOIN            join the pool of the client agents; writes go on
    FINISH          remove the old servers from the pool, await the clients' calls, delete the plan

**The snapshot has every acknowledged write.** The plan names the leader and its term, and is itself
a write of that term. A server is copied only if its own state has a plan with its name, and its log
ends in that term: it was the last leader, and has not restarted. The copy counts only if the server
has stepped down since, and has applied nothing more.

**The copy is still current at the join.** Stopped servers cannot say whether they have run again.
So a run joins only if it has itself seen the frozen leader stop, if the client agents confirm that
Consul has elected no leader since the copy (`witnesses.py`), or if the operator says so.

**The clusters never both take writes.** The target joins only while no old server accepts
connections. Once it has joined, nothing is restored.

**A run can be killed at any time.** It keeps nothing on its own machine: the plan is a key, which
the restore carries from the source to the target.

**Two runs do not disturb each other.** Each change of the target's plan is a check-and-set, and so
is the restore. A run claims the plan before it takes a snapshot, and observes the source before the
target. So a run that finds the leader stopped also finds each claim that may still get a snapshot.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from dataclasses import dataclass

import msgspec

from registry.membership.addresses import Address, format_address

#: An older copy is made again if possible. The target expires sessions meanwhile.
COPY_FRESH_S = 60

#: An older copy needs the operator's word: its sessions expire, and the witnesses may be new ones.
COPY_USABLE_S = 300


class OldServer(msgspec.Struct, frozen=True):
    """A server in Consul's Raft configuration. `port` is its RPC port.

    If gossip does not know the server, its name is its address.
    """

    name: str
    host: str
    port: int
    is_voter: bool = True

    @property
    def address(self) -> Address:
        return self.host, self.port


def with_names(servers: Iterable[OldServer], known: Iterable[OldServer]) -> tuple[OldServer, ...]:
    """Give each server that gossip has forgotten the name of the known one at its address."""
    names = {each.address: each.name for each in known}
    return tuple(
        msgspec.structs.replace(each, name=names.get(each.address, each.name))
        if each.name == format_address(each.address)
        else each
        for each in servers
    )


def merged(earlier: Iterable[OldServer], current: Iterable[OldServer]) -> tuple[OldServer, ...]:
    """Return both, with each address and each name once."""
    by_address = {each.address: each for each in (*earlier, *current)}
    return tuple({each.name: each for each in by_address.values()}.values())


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """What a later run must know when the old servers no longer answer."""

    leader: str
    leader_url: str
    leader_tls_name: str = ""
    term: int
    #: All old servers, also those that Consul has removed since they were stopped.
    servers: tuple[OldServer, ...]
    #: Gossip addresses of some client agents, through which the target joins.
    seeds: tuple[str, ...] = ()
    #: Only in the target: the leader's applied index, event clock and Unix time of a verified copy.
    copied_index: int = 0
    copied_event_time: int = 0
    copied_at: float = 0.0

    def without_copy(self) -> Plan:
        return msgspec.structs.replace(self, copied_index=0, copied_event_time=0, copied_at=0.0)


@dataclass(frozen=True, kw_only=True)
class Leader:
    """The old server that leads, or that the plan names, as it describes itself."""

    name: str
    is_leading: bool
    last_log_term: int
    #: 0 after a restart, until the server hears from a leader.
    commit_index: int
    #: None while it applies entries.
    applied_index: int | None
    #: The Lamport clock of user events in the LAN pool.
    event_time: int
    peers: tuple[OldServer, ...]
    #: The plan in this server's own state.
    plan: Plan | None

    @property
    def is_last_leader(self) -> bool:
        plan = self.plan
        is_named = plan is not None and (plan.leader, plan.term) == (self.name, self.last_log_term)
        return is_named and self.commit_index > 0


@dataclass(frozen=True, kw_only=True)
class Observation:
    leader: Leader | None
    #: The names of the old servers that accept connections.
    running: frozenset[str]
    #: The plan in the target, and its modify index: 0 without a plan.
    plan: Plan | None
    plan_index: int
    #: Whether the target's pool has other members than its own servers.
    has_joined: bool
    #: Whether this run or the client agents have seen that Consul had no leader since the copy.
    is_copy_witnessed: bool
    #: Whether the operator has said so.
    is_copy_trusted: bool
    now: float


class Action(enum.Enum):
    ANNOUNCE = enum.auto()
    STOP_SPARE = enum.auto()
    PAUSE = enum.auto()
    STOP_FOLLOWERS = enum.auto()
    COPY = enum.auto()
    DISCARD = enum.auto()
    STOP_LEADER = enum.auto()
    JOIN = enum.auto()
    FINISH = enum.auto()
    #: Observe again; if that does not help, give up with the reason.
    WAIT = enum.auto()
    REFUSE = enum.auto()


@dataclass(frozen=True)
class Step:
    action: Action
    servers: tuple[OldServer, ...] = ()
    reason: str = ""


ONE_VOTER = (
    "Consul has a single voting server, which cannot be kept from taking writes while it gives a "
    "snapshot"
)
SECOND_VOTER = (
    "Start one more Consul server for the duration of the switch (consul agent -server "
    "-retry-join=…), and wait until `consul operator raft list-peers` shows it as a voter."
)


LOST_WRITES = (
    "Consul's clients may use it, and what they write there is lost to the new servers. Stop it at "
    'once, and disable its service. To rescue those writes, first read "If an old server '
    'returns" in `registry docs from-consul`.'
)


def next_step(seen: Observation) -> Step:
    if seen.has_joined:
        return _after_join(seen)
    leader = seen.leader
    if _is_copy_in_doubt(seen):
        return Step(Action.DISCARD)
    if leader is not None and leader.name not in seen.running:
        return Step(Action.WAIT, reason=f"The RPC port of {leader.name} cannot be reached.")
    if leader is not None and leader.is_leading and has_quorum(leader.peers, seen.running):
        return _while_consul_works(seen, leader)
    if seen.plan is None and (leader is None or leader.plan is None):
        return Step(Action.WAIT, reason="Consul has no leader.")
    if leader is not None and has_quorum(leader.peers, seen.running):
        return Step(Action.WAIT, reason="A quorum of Consul's servers runs, but has no leader.")
    if leader is not None and leader.is_last_leader:
        return _while_frozen(seen, leader)
    return _without_leader(seen)


def _is_copy_in_doubt(seen: Observation) -> bool:
    plan, leader = seen.plan, seen.leader
    if plan is None or not plan.copied_index:
        return False
    has_later_term = leader is not None and leader.last_log_term != plan.term
    return has_later_term or bool(seen.running - {plan.leader})


def _while_consul_works(seen: Observation, leader: Leader) -> Step:
    voters = [peer for peer in leader.peers if peer.is_voter]
    if len(voters) == 1:
        reason = (
            f"{ONE_VOTER}. If the others have just left the cluster, start them again, and stop "
            f"them without `consul leave` next time. Otherwise: {SECOND_VOTER}"
        )
        return Step(Action.REFUSE, reason=reason)
    plan = leader.plan
    is_current = leader.is_last_leader and plan is not None and plan == seen.plan
    if plan is None or not is_current or not _names(leader.peers) <= _names(plan.servers):
        return Step(Action.ANNOUNCE)
    others = _running_followers(plan, seen)
    needed = [peer.name for peer in voters if peer.name in _names(others)][: len(voters) // 2]
    if spare := tuple(server for server in others if server.name not in needed):
        return Step(Action.STOP_SPARE, spare)
    return Step(Action.PAUSE, others)


def _while_frozen(seen: Observation, leader: Leader) -> Step:
    plan = seen.plan
    if plan is None or plan.without_copy() != leader.plan:
        reason = "Consul is paused for a different switch than the new servers."
        return Step(Action.REFUSE, reason=reason)
    if others := _running_followers(plan, seen):
        return Step(Action.STOP_FOLLOWERS, others)
    if leader.applied_index is None:
        return Step(Action.WAIT, reason=f"{leader.name} is still applying its log.")
    if plan.copied_index == leader.applied_index and seen.now - plan.copied_at < COPY_FRESH_S:
        return Step(Action.STOP_LEADER, _named(plan, {leader.name}))
    return Step(Action.COPY)


def _without_leader(seen: Observation) -> Step:
    """The last leader is gone, has restarted, or another server has led after it."""
    plan = seen.plan
    if plan is None or not plan.copied_index:
        reason = (
            "No Consul server that answers is known to have every acknowledged write. Start all "
            "old servers, and wait for their leader."
        )
        return Step(Action.WAIT, reason=reason)
    if seen.running:
        return Step(Action.WAIT, reason=f"Consul runs on {plan.leader}. Stop it there.")
    age_s = seen.now - plan.copied_at
    if seen.is_copy_trusted or (seen.is_copy_witnessed and age_s <= COPY_USABLE_S):
        return Step(Action.JOIN)
    reason = (
        f"Consul may have taken writes since the copy, which was made {age_s:.0f} s ago. Start all "
        "old servers, wait for their leader, and run this again. If you are sure that none has "
        "been started since the copy, add -trust-copy instead."
    )
    return Step(Action.REFUSE, reason=reason)


def split_text(running: Iterable[str]) -> str:
    return (
        f"The new servers are in a pool with other agents, and Consul runs on {_listed(running)}.\n"
        f"If the switch has happened: {LOST_WRITES}\n"
        "If not, start the new servers again with empty data directories, joined only to each "
        "other."
    )


def _after_join(seen: Observation) -> Step:
    if seen.running:
        return Step(Action.REFUSE, reason=split_text(seen.running))
    if seen.plan is not None and not seen.plan.copied_index:
        reason = (
            "Other agents have joined the new servers before these had a verified copy. Stop the "
            "new servers, and start all old ones. Then start the new servers again with empty data "
            "directories, joined only to each other."
        )
        return Step(Action.REFUSE, reason=reason)
    return Step(Action.FINISH)


def has_quorum(peers: Iterable[OldServer], running: frozenset[str]) -> bool:
    voters = [peer.name in running for peer in peers if peer.is_voter]
    return 2 * sum(voters) > len(voters)


def _running_followers(plan: Plan, seen: Observation) -> tuple[OldServer, ...]:
    return _named(plan, seen.running - {plan.leader})


def _named(plan: Plan, names: set[str] | frozenset[str]) -> tuple[OldServer, ...]:
    return tuple(server for server in plan.servers if server.name in names)


def _names(servers: Iterable[OldServer]) -> set[str]:
    return {server.name for server in servers}


def _listed(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
