"""Presence in a log engine, and what a server concludes from it."""

import asyncio
from unittest.mock import AsyncMock, patch

import msgspec
import pytest

from registry.errors import EngineUnavailable
from registry.raft.shell.engine.connection import LogConnection
from registry.raft.shell.engine.liveness.contacts import Contacts, Standing, standing
from registry.raft.shell.engine.liveness.presence import SILENT_LEASES, Presence, Survey
from registry.testing.memory_engine import LogInMemory

CONNECTED, UNKNOWN, CUT_OFF, OUTRANKED = Standing


def sides(text: str) -> list[Presence]:
    """Servers in groups that reach each other. "+": with gossip; "!": they cannot lead."""
    return [
        Presence(
            id=name,
            process=name,
            reaches=tuple(other for other in side.strip("+!") if other != name),
            has_gossip="+" in side,
            problem="no engine" * ("!" in side),
        )
        for side in text.split()
        for name in side.strip("+!")
    ]


@pytest.mark.parametrize(
    ("voters", "alive", "complete", "incomplete"),
    [
        pytest.param("a", "a", CONNECTED, CONNECTED, id="single"),
        pytest.param("abc", "ab c", CONNECTED, CONNECTED, id="majority"),
        pytest.param("abc", "a", CONNECTED, UNKNOWN, id="last survivor"),
        pytest.param("abc", "a bc", OUTRANKED, OUTRANKED, id="firewalled"),
        pytest.param("abc", "a bc!", CUT_OFF, CUT_OFF, id="the others cannot lead"),
        pytest.param("abc", "a b c", CUT_OFF, CUT_OFF, id="all apart"),
        pytest.param("abcde", "ab+ cde+", OUTRANKED, OUTRANKED, id="minority of five"),
        pytest.param("abcde", "ab c", CONNECTED, UNKNOWN, id="majority of the living"),
        pytest.param("ab", "a+ b+", CUT_OFF, CUT_OFF, id="tie"),
        pytest.param("ab", "a b+", OUTRANKED, OUTRANKED, id="only the other has gossip"),
        pytest.param("ab", "a+ b", CONNECTED, UNKNOWN, id="the other has no gossip"),
        pytest.param("a", "a xy+", CONNECTED, CONNECTED, id="only voters count"),
    ],
)
def test_standing(voters: str, alive: str, complete: Standing, incomplete: Standing) -> None:
    servers = sides(alive)
    assert standing(servers[0], set(voters), servers, is_complete=True) is complete
    assert standing(servers[0], set(voters), servers, is_complete=False) is incomplete


def spend(contacts: Contacts, found: Standing, rounds: int) -> None:
    contacts.standing = found
    for _ in range(rounds):
        contacts.next_round()


def test_a_contact_needs_both_directions_and_expires() -> None:
    contacts = Contacts()
    assert contacts.probed("b", hears_us=False)
    assert not contacts.reaches
    assert not contacts.probed("b", hears_us=True), "answers would never end"
    spend(contacts, CONNECTED, 4)
    assert list(contacts.reaches) == ["b"]
    spend(contacts, CONNECTED, 1)
    assert not contacts.reaches


def test_a_server_yields_only_to_a_lasting_rival() -> None:
    contacts = Contacts()
    for found in (OUTRANKED, CUT_OFF, OUTRANKED):
        spend(contacts, found, 2)
    assert not contacts.must_yield
    spend(contacts, OUTRANKED, 1)
    assert contacts.must_yield


@pytest.mark.parametrize("cut", [2, 1000])
def test_a_server_judges_again_ten_seconds_after_a_cut(cut: int) -> None:
    contacts = Contacts()
    spend(contacts, CUT_OFF, cut)
    spend(contacts, CONNECTED, 19)
    assert not contacts.can_detect_failures
    spend(contacts, CONNECTED, 1)
    assert contacts.can_detect_failures


async def test_a_survey_tells_the_living_from_the_dead() -> None:
    log = LogInMemory()
    loop = asyncio.get_running_loop()
    survey = Survey(LogConnection(AsyncMock(return_value=log), "one", "log", 60), lease_s=1)
    a, b = sides("a b")

    async def look(at_s: float, *renewing: Presence) -> tuple[list[Presence], bool]:
        for each in renewing:
            await log.put(f"servers/{each.process}", msgspec.json.encode(each))
        with patch.object(loop, "time", lambda: at_s):  # nothing below suspends
            await survey.look()
        return survey.alive, survey.is_complete

    assert await look(0, a, b) == ([], False)
    assert await look(1, a) == ([a], False)
    with patch.object(log, "versions", side_effect=OSError), pytest.raises(EngineUnavailable):
        await look(2)
    assert await look(100, a) == ([], False), "the outage may have silenced b"
    assert await look(100 + SILENT_LEASES, a) == ([a], True)
    await survey.delete_dead()
    assert list(log.items) == ["servers/a"]
