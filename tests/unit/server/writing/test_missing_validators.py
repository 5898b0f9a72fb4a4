"""A leader that lacks a validator of another server follows its `on_failure`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Literal

import pytest
from msgspec.structs import replace

from registry.agent.gossip.pools import Pools
from registry.errors import Rejected
from registry.hooks import KvValidator, hookimpl
from registry.membership import agent_tags
from registry.server.host import ServerPlugins
from registry.server.peers.members import lone_server
from registry.server.writing.missing_validators import VALIDATORS_TAG, validators_tag
from registry.state.catalog.commands import Register
from registry.state.kv import KvDeleteTree, KvSet
from registry.values.certificate_expiry import EXPIRY_TAGS
from registry.values.members import Member, MemberStatus
from support.access.guarded import guarded_agent
from support.agents.servers import LONG_HOLD_S, LocalCluster, LocalServer, cluster_of

PORT = KvSet(key=b"ports/web")


def validator(
    name: str = "ports", prefix: str = "ports/", on_failure: Literal["allow", "refuse"] = "refuse"
) -> KvValidator:
    async def accept(writes: object) -> None: ...

    return KvValidator(name=name, prefix=prefix, validate=accept, on_failure=on_failure)


def announcing(server: LocalServer, *validators: KvValidator) -> Member:
    member = lone_server(
        name=server.name, node_id=server.id, address="::1", port=1, rpc_port=2, datacenter="dc1"
    )
    return replace(member, tags={**member.tags, VALIDATORS_TAG: validators_tag(validators, 120)})


@pytest.fixture
async def cluster() -> AsyncIterator[LocalCluster]:
    async with cluster_of(2, hold_timeout_s=LONG_HOLD_S) as cluster:
        leader, follower = await cluster.leader(), await cluster.follower()
        await leader.server.write(Register(node=follower.name, id=follower.id, address="127.0.0.1"))
        yield cluster


async def test_writes_under_its_prefix_are_refused_until_the_leader_has_it(
    cluster: LocalCluster,
) -> None:
    leader, follower = await cluster.leader(), await cluster.follower()
    leader.server.member_changed(announcing(follower, validator()))
    for member in cluster.members:
        for command in (PORT, KvDeleteTree(prefix=b"po")):
            with pytest.raises(Rejected, match=f"{follower.name} has .* leader, {leader.name}, "):
                await member.server.write(command)
        assert await member.server.write(KvSet(key=b"other")) is True
    leader.server.use_plugins(ServerPlugins(validators=[validator()]))
    assert await follower.server.write(PORT) is True


async def test_one_of_the_same_name_counts_only_if_it_covers_the_prefix(
    cluster: LocalCluster,
) -> None:
    leader, follower = await cluster.leader(), await cluster.follower()
    long = "ports/" + "x" * 99  # the tag shortens it
    for theirs, own in (("ports/", "ports/old/"), (long, long + "y")):
        command = KvSet(key=theirs.encode())
        leader.server.member_changed(announcing(follower, validator(prefix=theirs)))
        leader.server.use_plugins(ServerPlugins(validators=[validator(prefix=own)]))
        with pytest.raises(Rejected):
            await leader.server.write(command)
        leader.server.use_plugins(ServerPlugins(validators=[validator(prefix=theirs)]))
        assert await leader.server.write(command) is True
    leader.server.member_changed(announcing(follower, validator()))
    leader.server.use_plugins(ServerPlugins(validators=[validator(prefix="po")]))
    assert await leader.server.write(PORT) is True


async def test_one_that_allows_writes_when_it_fails_causes_one_warning(
    cluster: LocalCluster, caplog: pytest.LogCaptureFixture
) -> None:
    leader, follower = await cluster.leader(), await cluster.follower()
    leader.server.member_changed(announcing(follower, validator(on_failure="allow")))
    assert [await leader.server.write(PORT) for _ in range(2)] == [True, True]
    assert caplog.text.count(f"server={follower.name} prefix='ports/' writes=accepted") == 1


async def test_a_failed_server_counts_but_not_a_forged_one_or_one_that_left(
    cluster: LocalCluster,
) -> None:
    leader, follower = await cluster.leader(), await cluster.follower()
    member = announcing(follower, validator())
    leader.server.member_changed(replace(member, status=MemberStatus.FAILED))
    with pytest.raises(Rejected):
        await leader.server.write(PORT)
    leader.server.member_changed(replace(member, status=MemberStatus.LEFT))
    leader.server.member_changed(replace(member, name="forged"))
    leader.server.member_changed(replace(member, name="x", tags={**member.tags, "id": "x"}))
    assert await leader.server.write(PORT) is True


@pytest.mark.parametrize("count", [1, 5, 100])
def test_the_tag_is_bounded_and_begins_with_those_that_refuse(count: int) -> None:
    lenient = [validator(f"v{number}", "ü,!" * 99, "allow") for number in range(count)]
    tag = validators_tag([*lenient, validator()], 120)
    assert len(tag.encode()) <= 120
    assert (tag[6], tag.count("!")) == ("!", 1)


async def test_a_server_announces_its_validators() -> None:
    class Plugin:
        @hookimpl
        def registry_kv_validators(self) -> list[KvValidator]:
            return [validator()]

    async with guarded_agent({"ports": Plugin()}) as agent:
        (member,) = await agent.ok("GET agent/members")
    assert member["Tags"][VALIDATORS_TAG].endswith("!ports/")


async def test_the_tag_leaves_room_for_the_tags_that_come_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Plugin:
        @hookimpl
        def registry_kv_validators(self) -> list[KvValidator]:
            return [validator(f"v{number}", "p" * 16) for number in range(5)]

    started, start = list[Pools](), Pools.start

    async def noted(pools: Pools) -> None:
        started.append(pools)
        await start(pools)

    monkeypatch.setattr(Pools, "start", noted)
    async with guarded_agent({"ports": Plugin()}, datacenter="d" * 40):
        (pools,) = started
        own = agent_tags.cluster_of(pools.local_member().tags) or "1" * 36
        pools.enter_cluster(own, "2" * 36)
        pools.announce_outdated(True)
        pools.announce_expiries(dict.fromkeys(EXPIRY_TAGS.values(), "1800000000"))
        assert pools.local_member().tags[VALIDATORS_TAG].count("!") == 5
