"""Whom a leader asks for another leader, and whom it believes."""

import asyncio
import time
from contextlib import suppress
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from registry.calls.cluster import PeersAnswer
from registry.raft.messages import Configuration, Peer
from registry.server.cluster.former_servers import (
    FormerServers,
    add_former_servers,
    read_former_servers,
)
from registry.server.cluster.split_brain import SplitBrainGuard
from registry.values.members import MemberStatus

OWN = Peer("own", "10.0.0.1:8300")
OTHER = Peer("other", "10.0.0.2:8300")
LEADS = {"server_id": "other", "cluster_id": "theirs", "leads": True}


async def first_round(
    *,
    listed: bool = False,
    follows: bool = False,
    former_age_s: float | None = None,
    has_key: bool = False,
    **answer: object,
) -> tuple[bool, bool]:
    """Gossip lists the other server. Return whether it is asked, and whether it is a rival."""
    consensus = Mock(server_id="own", cluster_id="ours", is_leader=True)
    consensus.configuration = Configuration((OWN, OTHER) if listed else (OWN,))
    consensus.followers.return_value = {"other": Mock(match=1, silence_ms=0)} if follows else {}
    fields = {"is_blank": False, "peers": (OTHER,), "candidates": ()} | LEADS | answer
    ask = AsyncMock(return_value=PeersAnswer(**fields))
    former = FormerServers()
    if former_age_s is not None:
        former = FormerServers((OTHER,), time.time() - former_age_s)
    rivals = SplitBrainGuard(
        consensus=consensus,
        former=former,
        servers=lambda: [Mock(id="other", rpc_address=OTHER.address, status=MemberStatus.ALIVE)],
        authenticates=lambda: has_key,
        ask=ask,
        on_change=Mock(),
        silence_gossip=Mock(),
    )
    with pytest.MonkeyPatch.context() as patch, suppress(asyncio.CancelledError):
        pause = AsyncMock(side_effect=asyncio.CancelledError)
        patch.setattr("registry.server.cluster.split_brain.is_set_within", pause)
        await rivals.run()
    return ask.called, bool(rivals.conflict)


CASES = {
    "a voter": ({"listed": True}, True, True),
    "a follower": ({"listed": True, "follows": True, "has_key": True}, False, False),
    "left out yesterday": ({"former_age_s": 86400}, True, True),
    "left out last week": ({"former_age_s": 7 * 86400}, False, False),
    "in gossip, with the key": ({"has_key": True}, True, True),
    "a stranger in gossip": ({}, False, False),
    "another server at the address": ({"listed": True, "server_id": "third"}, True, False),
    "our successor": ({"listed": True, "cluster_id": "ours"}, True, False),
    "a side without a leader": ({"listed": True, "leads": False}, True, False),
}


@pytest.mark.parametrize("name", CASES)
async def test_only_a_proven_leader_of_another_side_counts(name: str) -> None:
    situation, is_asked, is_other_leader = CASES[name]
    assert await first_round(**situation) == (is_asked, is_other_leader)


def test_a_repeated_recovery_remembers_the_servers_of_the_first(tmp_path: Path) -> None:
    third = Peer("third", "10.0.0.3:8300")
    add_former_servers(tmp_path, [OWN, OTHER, third], [OWN, third])
    add_former_servers(tmp_path, [OWN, third], [OWN])
    assert read_former_servers(tmp_path).current() == (OTHER, third)


def test_a_damaged_list_does_not_stop_the_server(tmp_path: Path) -> None:
    (tmp_path / "former-servers.json").write_text("{")
    assert read_former_servers(tmp_path).current() == ()


def test_the_former_address_of_a_moved_server_outlasts_later_recoveries(tmp_path: Path) -> None:
    moved = Peer("own", "10.0.9.1:8300")
    add_former_servers(tmp_path, [OWN, OTHER], [moved, OTHER])
    add_former_servers(tmp_path, [moved, OTHER], [moved])
    assert read_former_servers(tmp_path).originals == (OWN,)
