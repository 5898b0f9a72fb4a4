"""The steps of a write run on the leader, also without access control."""

import asyncio
from collections.abc import Sequence

import pytest

from registry.calls.cluster import TransferCall
from registry.hooks import KvValidator, KvWrite, WriteRefused
from registry.server.host import ServerPlugins
from registry.state.base import ReadOptions, Refused, WriteOrigin
from registry.state.kv import KvGet, KvSet
from registry.state.sessions import SessionRenew
from support.agents.servers import LONG_HOLD_S, LocalCluster, LocalServer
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


pytestmark = pytest.mark.cluster(hold_timeout_s=LONG_HOLD_S)


async def test_only_the_leader_validates(cluster: LocalCluster) -> None:
    leader = await cluster.leader()
    validators = Validators(cluster)
    for member in cluster.members:
        refused = await member.server.write(KvSet(key=b"a"))
        assert refused == Refused(f"{leader.name} objects", "bad-request")
    assert validators.asked == [leader] * 3


async def test_the_next_leader_validates_a_write_that_has_waited_at_the_former(
    cluster: LocalCluster,
) -> None:
    old = await cluster.leader()
    new = await cluster.follower()
    validators = Validators(cluster)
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


async def test_no_step_works_for_a_dry_run_that_the_command_does_not_have(
    cluster: LocalCluster,
) -> None:
    command = SessionRenew(id="any", origin=WriteOrigin(is_dry_run=True))
    refused = await (await cluster.leader()).server.write(command)
    assert refused.reason == "only plain writes and transactions have a dry run"
