"""Decides whether a server answers a read, lets it wait, forwards it or refuses it.

`Reads` gathers the `Facts`, does what `decide` says, and asks again until the step is `ANSWER`.
On an ordinary day, that is the first step.
"""

import enum
from collections.abc import Container

import msgspec


class Facts(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What may keep a server from answering one read now."""

    is_leader: bool = True
    #: This server has access control off, but other servers may enforce it.
    lacks_access_control: bool = False
    #: The read shows health, and the catalog has this host's checks from before its reboot.
    has_outdated_checks: bool = False
    #: The state is not known to be as current as the read's consistency mode demands.
    may_be_behind: bool = False
    #: Consul's servers have taken over, so this state no longer changes.
    is_handed_over: bool = False
    #: The token's rules may have to come from another server.
    needs_token: bool = False
    #: The read shows the catalog, which the agents still refill after a restore or a loss of data.
    is_catalog_incomplete: bool = False


class Step(enum.Enum):
    ANSWER = enum.auto()
    FORWARD = enum.auto()  # to the leader
    REFUSE_TOKEN = enum.auto()
    REFUSE_AS_FROZEN = enum.auto()
    WAIT_FOR_CHECKS = enum.auto()
    #: Raft's read barrier: a leader waits until a majority confirms it, and a follower forwards.
    WAIT_FOR_BARRIER = enum.auto()
    WAIT_FOR_TOKEN = enum.auto()
    WAIT_FOR_CATALOG = enum.auto()


def decide(facts: Facts, done: Container[Step] = ()) -> Step:
    """Return the next step of a read that has the waits in `done` behind it."""
    if facts.lacks_access_control:
        return Step.REFUSE_TOKEN if facts.is_leader else Step.FORWARD
    if facts.has_outdated_checks and Step.WAIT_FOR_CHECKS not in done:
        return Step.WAIT_FOR_CHECKS
    if facts.may_be_behind and Step.WAIT_FOR_BARRIER not in done:
        return Step.WAIT_FOR_BARRIER
    if facts.is_handed_over:
        return Step.REFUSE_AS_FROZEN
    if facts.needs_token and Step.WAIT_FOR_TOKEN not in done:
        return Step.WAIT_FOR_TOKEN
    if facts.is_catalog_incomplete:
        return Step.WAIT_FOR_CATALOG
    return Step.ANSWER
