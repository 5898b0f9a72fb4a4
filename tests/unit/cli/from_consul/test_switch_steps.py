"""The next step of `from-consul run`, for each state that the two clusters can be in."""

from __future__ import annotations

import dataclasses
import itertools
from typing import Any

import pytest
from msgspec.structs import replace

from registry.cli.from_consul.steps import (
    COPY_FRESH_S,
    COPY_USABLE_S,
    Action,
    Leader,
    Observation,
    OldServer,
    Plan,
    merged,
    next_step,
    with_names,
)

NOW = 1_000_000.0


def servers(names: str) -> tuple[OldServer, ...]:
    """One server for each letter. A capital letter has no vote."""
    return tuple(OldServer(name, "10.0.0.1", 8300, name.islower()) for name in names)


def plan_of(names: str) -> Plan:
    return Plan(leader="a", leader_url="a:8500", term=4, servers=servers(names))


PLAN = plan_of("abc")
COPIED = replace(PLAN, copied_index=90, copied_at=NOW)


def leading(names: str = "abc", **changes: Any) -> Leader:
    leader = Leader(
        name="a",
        is_leading=True,
        last_log_term=4,
        commit_index=90,
        applied_index=90,
        event_time=2,
        peers=servers(names),
        plan=plan_of(names),
    )
    return dataclasses.replace(leader, **changes)


def frozen(names: str = "abc", **changes: Any) -> Leader:
    return leading(names, is_leading=False, **changes)


def seen(leader: Leader | None, running: str, plan: Plan | None = PLAN, **more: Any) -> Observation:
    given: dict[str, Any] = {"has_joined": False, "is_copy_witnessed": True}
    given |= {"is_copy_trusted": False, "now": NOW} | more
    return Observation(leader=leader, running=frozenset(running), plan=plan, plan_index=7, **given)


CASES = {
    "at first": (seen(leading(plan=None), "abc", None), "ANNOUNCE"),
    "killed between the two writes of the plan": (seen(leading(plan=None), "abc"), "ANNOUNCE"),
    "the target was emptied": (seen(leading(), "abc", None), "ANNOUNCE"),
    "another server leads now": (seen(leading(name="b", last_log_term=5), "abc"), "ANNOUNCE"),
    "the same server leads again": (seen(leading(last_log_term=6), "abc"), "ANNOUNCE"),
    "a server was added": (seen(leading("abcd", plan=PLAN), "abcd"), "ANNOUNCE"),
    "three servers": (seen(leading(), "abc"), "STOP_SPARE c"),
    "two of three": (seen(leading(), "ab"), "PAUSE b"),
    "the first follower is down": (seen(leading(), "ac"), "PAUSE c"),
    "autopilot has removed the spare": (seen(leading("ab", plan=PLAN), "ab"), "PAUSE b"),
    "a removed spare runs again": (seen(leading("ab", plan=PLAN), "abc"), "STOP_SPARE c"),
    "five servers": (seen(leading("abcde"), "abcde", plan_of("abcde")), "STOP_SPARE de"),
    "three of five": (seen(leading("abcde"), "abc", plan_of("abcde")), "PAUSE bc"),
    "two of five": (seen(frozen("abcde"), "ac", plan_of("abcde")), "STOP_FOLLOWERS c"),
    "four servers": (seen(leading("abcd"), "abcd", plan_of("abcd")), "STOP_SPARE d"),
    "a server without a vote": (seen(leading("aBc"), "aBc", plan_of("aBc")), "STOP_SPARE B"),
    "a single server": (seen(leading("a", plan=None), "a", None), "REFUSE"),
    "a single voter": (seen(leading("aB", plan=None), "aB", None), "REFUSE"),
    "the followers have left gracefully": (seen(leading("a", plan=PLAN), "a"), "REFUSE"),
    "the leader has not noticed yet": (seen(leading(), "a"), "COPY"),
    "the leader has stepped down": (seen(frozen(), "a"), "COPY"),
    "the leader still applies": (seen(frozen(applied_index=None), "a"), "WAIT"),
    "a follower was restarted": (seen(frozen(), "ab"), "WAIT"),
    "another server has led just before the stop": (seen(frozen(last_log_term=5), "a"), "WAIT"),
    "only a follower is left": (seen(frozen(name="b"), "b"), "WAIT"),
    "the leader has restarted": (seen(frozen(commit_index=0, applied_index=0), "a"), "WAIT"),
    "the followers were stopped before the plan": (seen(frozen(plan=None), "a"), "WAIT"),
    "the leader was stopped too early": (seen(None, ""), "WAIT"),
    "paused for another target": (seen(frozen(), "a", None), "REFUSE"),
    "somebody has edited the plan in Consul": (seen(frozen(plan=COPIED), "a"), "REFUSE"),
    "a firewall hides the servers": (seen(leading(), ""), "WAIT"),
    "copied": (seen(frozen(), "a", COPIED), "STOP_LEADER a"),
    "copied, but the index has moved": (seen(frozen(applied_index=91), "a", COPIED), "COPY"),
    "copied a while ago": (seen(frozen(), "a", COPIED, now=NOW + COPY_FRESH_S), "COPY"),
    "copied, and a follower is back": (seen(frozen(), "ab", COPIED), "DISCARD"),
    "copied, and only a follower runs": (seen(None, "b", COPIED), "DISCARD"),
    "copied, and Consul has led since": (seen(frozen(last_log_term=5), "a", COPIED), "DISCARD"),
    "copied, and the leader has restarted": (seen(frozen(commit_index=0), "a", COPIED), "WAIT"),
    "copied, and the leader is shutting down": (seen(None, "a", COPIED), "WAIT"),
    "all have stopped": (seen(None, "", COPIED), "JOIN"),
    "all have stopped long ago": (seen(None, "", COPIED, now=NOW + COPY_USABLE_S + 1), "REFUSE"),
    "all have stopped unobserved": (seen(None, "", COPIED, is_copy_witnessed=False), "REFUSE"),
    "the operator trusts the copy": (
        seen(None, "", COPIED, is_copy_witnessed=False, is_copy_trusted=True, now=2 * NOW),
        "JOIN",
    ),
    "the operator trusts a copy that is missing": (seen(None, "", is_copy_trusted=True), "WAIT"),
    "a client has joined before the copy": (seen(None, "", has_joined=True), "REFUSE"),
    "joined": (seen(None, "", COPIED, has_joined=True), "FINISH"),
    "finished": (seen(None, "", None, has_joined=True), "FINISH"),
    "joined, and Consul is back": (seen(leading(), "abc", COPIED, has_joined=True), "REFUSE"),
}


@pytest.mark.parametrize(("observation", "expected"), CASES.values(), ids=CASES)
def test_next_step(observation: Observation, expected: str) -> None:
    step = next_step(observation)
    names = "".join(server.name for server in step.servers)
    assert f"{step.action.name} {names}".strip() == expected
    assert bool(step.reason) == (step.action in (Action.WAIT, Action.REFUSE))


def test_a_server_is_known_by_its_address() -> None:
    named, nameless = (OldServer(name, "10.0.0.3", 8300) for name in ("c", "10.0.0.3:8300"))
    assert with_names([nameless], [named]) == with_names([named], [nameless]) == (named,)
    assert with_names([nameless], []) == (nameless,)
    assert merged([nameless], [named]) == (named,)
    moved = replace(named, host="10.0.0.4")
    assert merged([named], [moved]) == (moved,)


def test_no_state_leads_to_a_step_that_could_lose_a_write() -> None:
    leaders = [
        leading(
            name=name, is_leading=is_leading, last_log_term=term, commit_index=commit, plan=plan
        )
        for name, is_leading, term, commit, plan in itertools.product(
            "ab", (True, False), (4, 5), (0, 90), (None, PLAN)
        )
    ]
    for leader, running, plan, has_joined in itertools.product(
        [None, *leaders], ("", "a", "b", "ab", "bc", "abc"), (None, PLAN, COPIED), (False, True)
    ):
        action = next_step(seen(leader, running, plan, has_joined=has_joined)).action
        if has_joined:
            assert action in (Action.FINISH, Action.REFUSE)
        if action in (Action.COPY, Action.STOP_LEADER):
            assert leader in (leading(), frozen())
            assert running == "a"
        if action in (Action.STOP_LEADER, Action.JOIN):
            assert plan == COPIED
        if action in (Action.JOIN, Action.FINISH):
            assert running == ""
