"""Asking several servers at once."""

import pytest

from registry.calls.cluster import PeersCall
from registry.errors import RegistryError, Rejected
from support.agents.servers import cluster_of


async def test_each_server_gives_its_answer_or_its_error() -> None:
    async def refuse(call: PeersCall) -> None:
        raise Rejected("not here")

    async with cluster_of(3) as cluster:
        leader = await cluster.leader()
        live, dead = (each for each in cluster.members if each is not leader)
        await cluster.kill(dead)
        ids = [dead.id, leader.id, live.id]
        answers = await leader.server.peers.ask_each(ids, PeersCall(), limit_s=5, here=refuse)
    assert list(answers) == ids
    assert isinstance(answers[dead.id], RegistryError)
    assert str(answers[leader.id]) == "not here"
    assert getattr(answers[live.id], "server_id", None) == live.id


async def test_a_server_does_not_answer_for_the_one_whose_address_it_has(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with cluster_of(2) as cluster:
        peers = (await cluster.leader()).server.peers
        follower = await cluster.follower()
        address = peers.address_of(follower.id)
        monkeypatch.setattr(peers, "address_of", lambda _: address)
        assert (await peers.ask(follower.id, PeersCall(), limit_s=5)).server_id == follower.id
        with pytest.raises(RegistryError, match="another server has its address"):
            await peers.ask("its-predecessor", PeersCall(), limit_s=5)
