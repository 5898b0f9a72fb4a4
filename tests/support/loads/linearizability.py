"""Check whether a history is linearizable.

`explain_calls` searches for an order of calls on keys, locks and sessions. `explain_violation` is
a shortcut for plain reads and writes of one register, and works as follows.

Every write has a different value, so each read identifies its write. A write and its reads form a
*cluster*; let `first_end` be the earliest end and `last_start` the latest start in it. In any
linear order a cluster occupies one unbroken stretch, and that stretch must

* span all of [first_end, last_start] when first_end < last_start: a *forward* zone, during which
  the register certainly held the value;
* touch [last_start, first_end] otherwise: a *backward* zone.

The history is linearizable if and only if no read ends before its write begins, no two forward
zones overlap, and no backward zone lies inside a forward one (Gibbons and Korach, "Testing shared
memories", 1997, for unique values). This needs only a sort, while the general search is
exponential; `tests/unit/testing` compares the two.
"""

import heapq
import itertools
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

#: End of an operation with an unknown outcome: it may take effect at any later time.
NEVER = 1 << 62


@dataclass(frozen=True, slots=True)
class Operation:
    """A read that returned `value`, or a write of it; None is the value before any write.

    `start` and `end` are measured at the client; `end` is `NEVER` if the outcome is unknown. Reads
    with an unknown outcome prove nothing and are left out.
    """

    is_write: bool
    value: str | None
    start: int
    end: int


@dataclass(frozen=True, slots=True)
class _Zone:
    low: int
    high: int
    forward: bool
    value: str | None


def explain_violation(history: Sequence[Operation]) -> str | None:
    """Return why the history of one key is not linearizable, or None if it is."""
    writes = {op.value: op for op in history if op.is_write}
    reads: dict[str | None, list[Operation]] = {}
    for op in history:
        if op.is_write:
            continue
        if op.value is not None and op.value not in writes:
            return f"a read saw {op.value!r}, which was never written"
        reads.setdefault(op.value, []).append(op)
    zones = []
    # If the outcome of a write is unknown and no read saw it, it may never have happened.
    written = [w for w in writes.values() if w.end != NEVER or w.value in reads]
    for write in [Operation(True, None, -2, -1), *written]:
        cluster = [write, *reads.get(write.value, [])]
        first_end = min(op.end for op in cluster)
        last_start = max(op.start for op in cluster)
        if any(op.end < write.start for op in cluster):
            return f"a read of {write.value!r} ended before its write began"
        forward = first_end < last_start
        low, high = (first_end, last_start) if forward else (last_start, first_end)
        zones.append(_Zone(low, high, forward, write.value))
    return _conflict(zones)


def _conflict(zones: list[_Zone]) -> str | None:
    forward = sorted((z for z in zones if z.forward), key=lambda zone: zone.low)
    for one, other in itertools.pairwise(forward):
        if other.low < one.high:
            return (
                f"{one.value!r} was there from {one.low} to {one.high}, "
                f"and {other.value!r} from {other.low} to {other.high}"
            )
    for backward in (z for z in zones if not z.forward):
        for zone in forward:
            if zone.low < backward.low and backward.high < zone.high:
                return (
                    f"{backward.value!r} was written and gone between {backward.low} and "
                    f"{backward.high}, while {zone.value!r} was there from {zone.low} to "
                    f"{zone.high}"
                )
    return None


#: The value of a key and the session that holds it, or "". None if the key is missing.
Content = tuple[str, str] | None

#: The keys and the live sessions.
_State = tuple[frozenset[tuple[str, tuple[str, str]]], frozenset[str]]


@dataclass(frozen=True, slots=True)
class Step:
    """A part of a call. A read is an "expect" of its answer; a cas is an "expect" and a "set"."""

    verb: Literal["expect", "set", "delete", "lock", "unlock", "create", "destroy"]
    key: str = ""
    value: str = ""
    session: str = ""
    content: Content = None


@dataclass(frozen=True, slots=True)
class Call:
    """Steps that take effect together or not at all. `end` is `NEVER` if the outcome is unknown.

    The expiry of a session is a "destroy" with an unknown outcome that starts after the TTL.
    """

    steps: tuple[Step, ...]
    start: int
    end: int
    is_refused: bool = False


def _apply(state: _State, steps: tuple[Step, ...]) -> _State | None:
    """Return the next state, or None if the registry must refuse the steps."""
    keys = dict(state[0])
    sessions = state[1]
    for step in steps:
        holder = keys.get(step.key, ("", ""))[1]
        match step.verb:
            case "expect" if keys.get(step.key) == step.content:
                pass
            case "set":
                keys[step.key] = step.value, holder
            case "delete":
                keys.pop(step.key, None)
            case "lock" if step.session in sessions and holder in ("", step.session):
                keys[step.key] = step.value, step.session
            case "unlock" if holder == step.session:
                keys[step.key] = step.value, ""
            case "create":
                sessions |= {step.session}
            case "destroy":
                sessions -= {step.session}
                keys |= {key: (was[0], "") for key, was in keys.items() if was[1] == step.session}
            case _:
                return None
    return frozenset(keys.items()), sessions


def _blank_unread(history: Sequence[Call]) -> list[Call]:
    """Make all values equal that no call expects, so that fewer states differ."""
    read = {step.content[0] for call in history for step in call.steps if step.content}

    def blank(step: Step) -> Step:
        return step if step.value in read else replace(step, value="(unread)")

    return [replace(call, steps=tuple(map(blank, call.steps))) for call in history]


def explain_calls(history: Sequence[Call], tries_max: int = 2_000_000) -> str | None:
    """Return None if the calls have a linear order; otherwise the reason, or "undecided: …".

    This is the search of Wing and Gong with a cache of visited states. Orders with fewer unknown
    calls come first, because such a call can still be used later.
    """
    calls = sorted(_blank_unread(history), key=lambda call: call.end)
    known = sum(call.end != NEVER for call in calls)
    # Each item: the number of unknown calls used, a negated bit for each ordered call, a serial.
    queue: list[tuple[int, int, int, _State]] = [(0, 0, 0, (frozenset(), frozenset()))]
    visited: dict[tuple[int, _State], list[int]] = {}
    tries = furthest = 0
    while queue:
        _, negated, _, state = heapq.heappop(queue)
        done = -negated
        first = (~done & (done + 1)).bit_length() - 1
        if first >= known:
            return None
        earlier = visited.setdefault((done % (1 << known), state), [])
        if any(each & done == each for each in earlier):
            continue
        earlier.append(done)
        furthest = max(furthest, first)
        moves = []
        for number, call in enumerate(calls[first:], first):
            if done >> number & 1 or call.start > calls[first].end:
                continue
            if (tries := tries + 1) > tries_max:
                return f"undecided: no order of {len(calls)} calls after {tries_max} tries"
            after = _apply(state, call.steps)
            more = done | 1 << number
            if (after is None) == call.is_refused:
                moves.append(((more >> known).bit_count(), -more, tries, after or state))
                if call.is_refused or all(step.verb == "expect" for step in call.steps):
                    del moves[:-1]  # it changes nothing, so no later place is better
                    break
        for move in moves:
            heapq.heappush(queue, move)
    return f"no order explains {calls[furthest]}"
