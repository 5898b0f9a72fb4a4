"""The steps of a write run on the leader, also without access control."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence

import msgspec
import pytest

from registry.calls.cluster import TransferCall
from registry.hooks import KvValidator, KvWrite, WriteRefused
from registry.server.host import ServerPlugins
from registry.server.writing import validation
from registry.state.base import ReadOptions, Refused, WriteOrigin
from registry.state.kv import KvGet, KvSet
from registry.state.sessions import SessionRenew
from support.agents.servers import LONG_HOLD_S, LocalCluster, LocalServer, cluster_of
from support.timing.waiting import until


class Validators:
    """Gives each server a validator that notes its server, and waits at the key "slow"."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.asked: list[LocalServer] = []
        self.refusing = list(cluster.members)
        self.may_answer = asyncio.Event()
        for member in cluster.members:
            self._install(member)

    def _install(self, member: LocalServer) -> None:
        async def validate(writes: Sequence[KvWrite]) -> None:
            self.asked.append(member)
            if writes[0].key == "slow":
                await self.may_answer.wait()
            if member in self.refusing:
                raise WriteRefused(f"{member.name} objects")

        validator = KvValidator(name="v", validate=validate)
        member.server.use_plugins(ServerPlugins(validators=[validator]))


@pytest.fixture
async def cluster() -> AsyncIterator[LocalCluster]:
    async with cluster_of(3, hold_timeout_s=LONG_HOLD_S) as cluster:
        yield cluster


async def test_only_the_leader_validates(cluster: LocalCluster) -> None:
    leader, validators = await cluster.leader(), Validators(cluster)
    for member in cluster.members:
        refused = await member.server.write(KvSet(key=b"a"))
        assert refused == Refused(f"{leader.name} objects", "bad-request")
    assert validators.asked == [leader] * 3


async def test_the_next_leader_validates_a_write_that_has_waited_at_the_former(
    cluster: LocalCluster,
) -> None:
    old, new, validators = await cluster.leader(), await cluster.follower(), Validators(cluster)
    validators.refusing = [new]
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(old.server.write(KvSet(key=b"slow")))
        await until(lambda: bool(validators.asked))
        await old.server.ask(TransferCall(server_id=new.id))
        await until(lambda: new.driver.is_leader)
        validators.may_answer.set()
    assert (waiting.result(), validators.asked) == (
        Refused(f"{new.name} objects", "bad-request"),
        [old, new],
    )
    assert (await new.server.read(KvGet(key=b"slow"), ReadOptions())).value is None


async def follower_of_1_0(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> LocalServer:
    """A follower to which the leader's `Hello` ends before the level."""
    leader, follower = await cluster.leader(), await cluster.follower()
    await cluster.contact(follower)
    connection = await follower.network.pool.connect(follower.server.peers.address_of(leader.id))
    connection_level = connection.peer.feature_level
    fields = msgspec.msgpack.decode(msgspec.msgpack.encode(connection.peer))
    level_at = 1 + connection.peer.__struct_fields__.index("sent_level")  # after the tag
    hello = msgspec.convert(fields[:level_at], type(connection.peer))
    monkeypatch.setattr(type(connection), "peer", hello)
    # The state has a higher level than 1.0, but the leader must still replicate it.
    monkeypatch.setattr(type(hello), "feature_level", connection_level)
    return follower


async def test_the_receiving_server_validates_for_a_leader_of_1_0(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    follower, validators = await follower_of_1_0(cluster, monkeypatch), Validators(cluster)
    validators.refusing = [follower]
    refused = await follower.server.write(KvSet(key=b"a"))
    assert refused == Refused(f"{follower.name} objects", "bad-request")
    assert (await follower.server.read(KvGet(key=b"a"), ReadOptions())).value is None
    validators.refusing = []
    assert await follower.server.write(KvSet(key=b"a")) is True


async def test_a_refusal_for_a_leader_of_1_0_quotes_no_value_for_a_secret(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    follower, _ = await follower_of_1_0(cluster, monkeypatch), Validators(cluster)
    monkeypatch.setattr(validation, "holds_secret", lambda reader, key: key == b"a")
    refused = await follower.server.write(KvSet(key=b"a", value=b"hidden"))
    assert "refuses the secret for key" in refused.reason


async def test_no_step_works_for_a_dry_run_that_the_command_does_not_have(
    cluster: LocalCluster,
) -> None:
    command = SessionRenew(id="any", origin=WriteOrigin(is_dry_run=True))
    refused = await (await cluster.leader()).server.write(command)
    assert refused.reason == "only plain writes and transactions have a dry run"
