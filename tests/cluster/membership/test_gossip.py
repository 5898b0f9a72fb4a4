"""Pools of gossip members on real sockets of this machine."""

import asyncio
import ipaddress
import json
import socket
from base64 import b64encode
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
import pytest

from registry.agent.gossip.pools import Pools
from registry.errors import (
    ConfigError,
    LocalProtocolError,
    NotFound,
    TooLarge,
    Unavailable,
)
from registry.membership.agent_tags import AgentTags
from registry.membership.fields import pack
from registry.membership.merge_rules import LanRules
from registry.membership.pool_core import PoolCore
from registry.membership.serf.queries import NewQuery
from registry.membership.serf.values import (
    MemberEvent,
    MemberEventKind,
    QueryEvent,
    SerfEvent,
    UserEvent,
)
from registry.membership.settings import PoolSettings
from registry.membership.shell import pool as shell_pool
from registry.membership.shell.live_core import now_ms
from registry.membership.shell.pool import GossipPool
from registry.membership.shell.sockets import PacketInbox
from registry.membership.swim.crypto import Keyring
from registry.membership.swim.packets import PLAIN_REFUSED, GossipEnvelope
from registry.membership.swim.stream_reader import read_stream
from registry.membership.swim.wire import (
    ErrorReply,
    MessageType,
    NodeState,
    PushPull,
    SwimNode,
    Versions,
    encode_push_pull,
)
from registry.runtime.tasks import task_group
from registry.testing.ports import free_ports
from registry.values.encryption.gossip_keys import KeyOperation
from registry.values.members import MemberStatus
from registry.values.telemetry.recorder import NullRecorder
from support.gossip.gossip_profiles import CONSUL_DEV
from support.platforms.linux import needs_loopback_addresses
from support.timing.waiting import until

KEY = b"k" * 16
OTHER_KEY = b"o" * 32
QUICK = msgspec.structs.replace(CONSUL_DEV.serf, leave_propagate_delay_ms=50)


class CountingMeter(NullRecorder):
    def __init__(self) -> None:
        self.counts: dict[str, float] = {}
        self.sampled: set[str] = set()

    def sample(self, name: str, value: float, **labels: str) -> None:
        self.sampled.add(name)

    def count(self, name: str, amount: float = 1, **labels: str) -> None:
        self.counts[name] = self.counts.get(name, 0) + amount


@dataclass
class Running:
    pool: GossipPool
    task: asyncio.Task[None]
    heard: list[SerfEvent] = field(default_factory=list)
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def where(self) -> str:
        host, port = self.pool.address
        return f"{host}:{port}"

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait for events until the condition is true."""
        async with asyncio.timeout(15):
            while not condition():
                self.changed.clear()
                await self.changed.wait()

    async def until_sees(self, name: str, status: MemberStatus) -> None:
        def sees() -> bool:
            found = [member.status for member in self.pool.members() if member.name == name]
            return found == [status]

        await self.until(sees)

    def kinds(self, name: str) -> list[MemberEventKind]:
        return [
            event.kind
            for event in self.heard
            if isinstance(event, MemberEvent) and event.member.name == name
        ]


def settings(name: str, **changes: Any) -> PoolSettings:
    given: dict[str, Any] = {
        "name": name,
        "tags": {"role": "node"},
        "bind": ("127.0.0.1", 0),
        "swim": CONSUL_DEV.swim,
        "serf": QUICK,
    }
    return PoolSettings(**given | changes)


@asynccontextmanager
async def member(name: str, **changes: Any) -> AsyncIterator[Running]:
    """Run a member until the block ends. It then stops without leaving."""
    pool = GossipPool(settings(name, **changes))
    await pool.start()

    async with asyncio.TaskGroup() as group:
        stream = pool.listen()
        running = Running(pool, group.create_task(pool.run()))

        async def listen() -> None:
            async for event in stream:
                running.heard.append(event)
                running.changed.set()

        group.create_task(listen())
        try:
            yield running
        finally:
            running.task.cancel()
            pool.close()  # `run` may not have begun, and uvloop hangs at its end on an open socket


@asynccontextmanager
async def pair(**changes: Any) -> AsyncIterator[tuple[Running, Running]]:
    async with member("alpha", **changes) as alpha, member("beta", **changes) as beta:
        assert await beta.pool.join([alpha.where]) == 1
        await alpha.until_sees("beta", MemberStatus.ALIVE)
        await beta.until_sees("alpha", MemberStatus.ALIVE)
        yield alpha, beta


def has_line(path: Path, line: str) -> bool:
    return path.exists() and line in path.read_text().splitlines()


def closed_port() -> int:
    return free_ports(1)[0]


async def test_two_members_join_and_leave() -> None:
    # A member that refutes a suspicion during its leave is listed as failed for a moment. So the
    # probes get more time than a busy machine needs.
    patient = msgspec.structs.replace(
        CONSUL_DEV.swim, probe_interval_ms=4000, probe_timeout_ms=2000
    )
    async with pair(swim=patient) as (alpha, beta):
        assert [one.name for one in alpha.pool.members()] == ["alpha", "beta"]
        assert beta.pool.local_member().tags == {"role": "node"}
        await beta.pool.leave()
        await alpha.until_sees("beta", MemberStatus.LEFT)
        await alpha.until(lambda: MemberEventKind.LEAVE in alpha.kinds("beta"))
        assert alpha.kinds("beta") == [MemberEventKind.JOIN, MemberEventKind.LEAVE]
        await beta.task  # a leave ends `run`


async def test_other_tasks_run_between_slow_packets(monkeypatch: pytest.MonkeyPatch) -> None:
    handled: list[bytes] = []
    monkeypatch.setattr(PoolCore, "receive_packet", lambda _, data, *rest: handled.append(data))
    began_ms = now_ms()
    monkeypatch.setattr(shell_pool, "now_ms", lambda: began_ms + 20 * len(handled))
    inbox = PacketInbox(lambda: None)
    monkeypatch.setattr(shell_pool, "PacketInbox", lambda wake: inbox)
    for _ in range(100):
        inbox.datagram_received(b"takes 20 ms", ("127.0.0.1", 1))
    async with member("alpha"):
        await asyncio.sleep(0)  # the pool's first step
        assert len(handled) == 1


@pytest.mark.parametrize("is_flooded", [False, True])
async def test_timers_wait_for_the_packets_that_came_before_them(
    monkeypatch: pytest.MonkeyPatch, is_flooded: bool
) -> None:
    """Else an overloaded member accuses those whose acks it has not read. Later ones must wait."""
    inbox = PacketInbox(lambda: None)
    handled: list[bytes] = []
    handled_at_timers: list[int] = []

    def receive(_core: PoolCore, data: bytes, *_rest: object) -> None:
        handled.append(data)
        for _ in range(2 * is_flooded):
            inbox.datagram_received(b"later", ("127.0.0.1", 1))

    def waking(wake: Callable[[], None]) -> PacketInbox:
        monkeypatch.setattr(inbox, "_wake", wake)
        return inbox

    began_ms = now_ms()
    monkeypatch.setattr(PoolCore, "receive_packet", receive)
    monkeypatch.setattr(PoolCore, "advance", lambda *_: handled_at_timers.append(len(handled)))
    monkeypatch.setattr(shell_pool, "now_ms", lambda: began_ms + 20 * len(handled))
    monkeypatch.setattr(shell_pool, "PacketInbox", waking)
    for _ in range(100):
        inbox.datagram_received(b"takes 20 ms", ("127.0.0.1", 1))
    async with member("alpha"):
        await until(lambda: bool(handled_at_timers), "the timers run")
    assert handled_at_timers[0] == 100


async def test_other_tasks_run_between_user_events() -> None:
    pool = GossipPool(settings("alpha"))
    pools = Pools(pool, None, datacenter="dc1", ask_server_for_keys=None)
    order: list[str] = []

    def handle(event: UserEvent) -> None:
        order.append(event.name)
        asyncio.get_running_loop().call_soon(order.append, "other task")

    pools.user_events.subscribe(handle)
    await pools.start()
    async with task_group() as group:
        running = group.create_task(pools.run())
        await asyncio.sleep(0)  # `run` starts its listeners
        await asyncio.sleep(0)
        pool.user_event("first")
        pool.user_event("second")
        await until(lambda: len(order) == 4, "both events are handled")
        running.cancel()
    assert order == ["first", "other task", "second", "other task"]


async def test_a_single_member_leaves_quickly() -> None:
    async with asyncio.timeout(3), member("alpha") as alpha:
        await alpha.pool.leave()
        await alpha.task


async def test_an_agent_announces_its_leave_although_all_others_seem_failed() -> None:
    async with pair() as (alpha, beta):
        beta.task.cancel()
        await alpha.until_sees("beta", MemberStatus.FAILED)
        await Pools(alpha.pool, None, datacenter="dc1", ask_server_for_keys=None).leave()
        await alpha.until_sees("alpha", MemberStatus.LEFT)


async def test_a_silent_member_fails_and_can_be_removed() -> None:
    async with pair() as (alpha, beta):
        beta.task.cancel()
        await alpha.until_sees("beta", MemberStatus.FAILED)
        await alpha.pool.force_leave("beta")
        await alpha.until_sees("beta", MemberStatus.LEFT)
        await alpha.pool.force_leave("beta", prune=True)
        await alpha.until(lambda: len(alpha.pool.members()) == 1)
        with pytest.raises(NotFound, match="No node found with name 'beta'"):
            await alpha.pool.force_leave("beta")


async def test_a_failed_join_reports_the_reason() -> None:
    port = closed_port()
    async with member("alpha") as alpha:
        with pytest.raises(Unavailable) as raised:
            await alpha.pool.join([f"127.0.0.1:{port}"])
        assert str(raised.value) == (
            f"Failed to join 127.0.0.1: dial tcp 127.0.0.1:{port}: connect: connection refused"
        )
        with pytest.raises(Unavailable, match=r"Failed to join.*; Failed to resolve"):
            await alpha.pool.join([f"127.0.0.1:{port}", "127.0.0.1:99999"])


async def test_a_join_returns_the_number_of_contacted_members() -> None:
    async with member("alpha") as alpha, member("beta") as beta:
        port = beta.pool.address[1]
        reached = await alpha.pool.join([f"127.0.0.1:{closed_port()}", f"localhost:{port}"])
        assert reached == 1
        assert await alpha.pool.join(["127.0.0.1"], default_port=port) == 1
        assert await alpha.pool.join([]) == 0


async def test_a_used_port_raises_a_clear_error() -> None:
    async with member("alpha") as alpha:
        other = GossipPool(settings("beta", bind=alpha.pool.address))
        with pytest.raises(ConfigError, match="the port is in use by another process"):
            await other.start()


async def test_members_before_the_start_raises() -> None:
    with pytest.raises(LocalProtocolError):
        GossipPool(settings("alpha")).members()


async def test_events_and_tags_reach_other_members() -> None:
    async with pair() as (alpha, beta):
        beta.pool.user_event("deploy", b"42")
        await alpha.until(lambda: UserEvent(1, "deploy", b"42") in alpha.heard)
        beta.pool.set_tags({"role": "node", "rack": "r1"})
        await alpha.until(lambda: MemberEventKind.UPDATE in alpha.kinds("beta"))
        assert alpha.pool.members()[1].tags == {"role": "node", "rack": "r1"}
        for size in (600, 500):  # too large itself, or too large with its header
            with pytest.raises(TooLarge):
                beta.pool.user_event("deploy", b"x" * size)
        with pytest.raises(TooLarge):
            beta.pool.set_tags({"rack": "x" * 600})
        assert beta.pool.local_member().tags == {"role": "node", "rack": "r1"}


async def test_a_query_returns_answers_and_acks() -> None:
    async with pair() as (alpha, beta):

        async def answer() -> None:
            await beta.until(lambda: any(isinstance(event, QueryEvent) for event in beta.heard))
            query = next(event for event in beta.heard if isinstance(event, QueryEvent))
            with pytest.raises(TooLarge, match="response exceeds limit"):
                beta.pool.respond(query, b"x" * 2000)
            beta.pool.respond(query, query.payload.upper())
            with pytest.raises(LocalProtocolError):
                beta.pool.respond(query, b"again")

        async with asyncio.TaskGroup() as group:
            group.create_task(answer())
            stream = alpha.pool.query(NewQuery(name="shout", payload=b"hey", wants_acks=True))
            heard = [(one.node, one.is_ack, one.payload) async for one in stream]
        assert sorted(heard) == [("alpha", True, b""), ("beta", False, b"HEY"), ("beta", True, b"")]
        with pytest.raises(TooLarge):
            await anext(alpha.pool.query(NewQuery(name="shout", payload=b"x" * 2000)))


async def test_coordinates_are_measured() -> None:
    async with pair() as (alpha, beta):
        await until(lambda: alpha.pool.coordinate("beta") is not None)
        own = alpha.pool.coordinate()
        other = alpha.pool.coordinate("beta")
        assert own is not None
        assert other is not None
        assert 0 < own.distance(other) < 1
        assert alpha.pool.coordinate("nobody") is None
        assert alpha.pool.statistics()["members"] == len(beta.pool.members()) == 2


async def test_an_encrypted_pool_changes_its_key(tmp_path: Path) -> None:
    rings = {name: tmp_path / name for name in ("alpha", "beta")}
    async with (
        member("alpha", keys=(KEY,), keyring_file=rings["alpha"]) as alpha,
        member("beta", keys=(KEY,), keyring_file=rings["beta"]) as beta,
    ):
        await beta.pool.join([alpha.where])
        await alpha.until_sees("beta", MemberStatus.ALIVE)
        assert (await alpha.pool.change_keys(KeyOperation.INSTALL, OTHER_KEY)).is_complete
        assert (await beta.pool.change_keys(KeyOperation.USE, OTHER_KEY)).is_complete
        assert (await alpha.pool.change_keys(KeyOperation.REMOVE, KEY)).is_complete
        for path in rings.values():
            assert json.loads(path.read_text()) == [b64encode(OTHER_KEY).decode()]
        refused = await alpha.pool.change_keys(KeyOperation.REMOVE, OTHER_KEY)
        assert (refused.answers, refused.errors) == (2, 2)

        # If the keyring file cannot be written, the change fails, though the key is already used.
        rings["beta"].with_name("beta.tmp").mkdir()
        failed = await alpha.pool.change_keys(KeyOperation.INSTALL, KEY)
        assert list(failed.messages) == ["beta"]
        assert "could not be written" in failed.messages["beta"]

    # The keyring file takes precedence over the configuration.
    async with member("alpha", keys=(KEY,), keyring_file=rings["alpha"]) as alpha:
        listed = await alpha.pool.change_keys(KeyOperation.LIST)
        assert listed.primary_keys == {b64encode(OTHER_KEY).decode(): 1}


async def test_keys_of_a_pool_without_encryption() -> None:
    async with member("alpha") as alpha:
        assert not alpha.pool.is_encrypted
        listed = await alpha.pool.change_keys(KeyOperation.LIST)
        assert listed.messages == {"alpha": "No keyring to modify (encryption not enabled)"}


async def test_a_wrong_key_is_rejected() -> None:
    async with member("alpha", keys=(KEY,)) as alpha, member("beta") as beta:
        with pytest.raises(Unavailable, match=r"Encryption is|Remote state is encrypted"):
            await beta.pool.join([alpha.where])
    with pytest.raises(ConfigError, match="16, 24 or 32"):
        await GossipPool(settings("alpha", keys=(b"short",))).start()


async def test_a_member_rejoins_from_its_snapshot_file(tmp_path: Path) -> None:
    snapshot = tmp_path / "serf" / "local.snapshot"
    # At another address, it would miss the gossip that alpha sends to the old one.
    own = {"snapshot_file": snapshot, "bind": ("127.0.0.1", closed_port())}
    async with member("alpha") as alpha:
        async with member("beta", **own) as beta:
            await beta.pool.join([alpha.where])
            alpha.pool.user_event("old", b"")
            await beta.until(lambda: any(isinstance(event, UserEvent) for event in beta.heard))
            await until(lambda: has_line(snapshot, "event-clock: 1"))
        async with member("beta", **own) as beta:
            await beta.until_sees("alpha", MemberStatus.ALIVE)
            alpha.pool.user_event("new", b"")
            await beta.until(lambda: any(isinstance(event, UserEvent) for event in beta.heard))
            names = [event.name for event in beta.heard if isinstance(event, UserEvent)]
            assert names == ["new"]  # the old event was received before the restart
            await beta.pool.leave()
            await beta.task
        assert "leave" in snapshot.read_text().splitlines()
        async with member("beta", **own) as beta:
            await beta.pool.leave()
            await beta.task
            assert [one.name for one in beta.pool.members()] == ["beta"]


async def test_a_member_of_another_datacenter_is_rejected() -> None:
    async with AsyncExitStack() as stack:
        made = {}
        for name, datacenter in (("alpha", "dc1"), ("beta", "dc2")):
            tags = AgentTags(node_id=f"id-{name}", datacenter=datacenter, build="1.8.4").to_tags()
            rules = LanRules(name=name, node_id=f"id-{name}", datacenter=datacenter)
            made[name] = await stack.enter_async_context(member(name, tags=tags, rules=rules))
        with pytest.raises(Unavailable, match="Member 'alpha' part of wrong datacenter 'dc1'"):
            await made["beta"].pool.join([made["alpha"].where])
        assert [one.name for one in made["alpha"].pool.members()] == ["alpha"]


@needs_loopback_addresses
async def test_addresses_outside_the_allowed_networks_are_ignored() -> None:
    elsewhere = (ipaddress.ip_network("127.0.0.2/32"), ipaddress.ip_network("127.0.0.1/32"))
    async with member("alpha", allowed_networks=elsewhere) as alpha:
        async with member("beta", bind=("127.0.0.2", 0), allowed_networks=elsewhere) as beta:
            assert await beta.pool.join([alpha.where]) == 1
        async with member("gamma", bind=("127.0.0.3", 0)) as gamma:
            with suppress(Unavailable):
                await gamma.pool.join([alpha.where])
            assert "gamma" not in [one.name for one in alpha.pool.members()]


async def test_joins_events_and_packets_are_counted() -> None:
    meter = CountingMeter()
    async with pair(meter=meter) as (alpha, beta):
        alpha.pool.user_event("deploy")
        await beta.until(lambda: UserEvent(1, "deploy") in beta.heard)
        await until(lambda: {"memberlist.probeNode", "memberlist.pushPullNode"} <= meter.sampled)
    assert meter.counts["serf.member.join"] >= 2
    assert meter.counts["serf.events"] >= 1
    for name in ("udp.sent", "udp.received", "tcp.accept", "tcp.connect", "tcp.sent", "msg.alive"):
        assert meter.counts[f"memberlist.{name}"] > 0


async def test_a_long_push_pull_is_merged_completely() -> None:
    """The message is decoded in a thread and merged in steps, and so is the long answer."""
    meta = b"\xff" + pack({"role": "node"})
    strangers = [
        SwimNode(f"node{number}", ("127.0.0.9", 1), meta, 1, NodeState.LEFT, Versions())
        for number in range(400)
    ]
    gone = [msgspec.structs.replace(node, state=NodeState.ALIVE) for node in strangers]
    async with member("alpha") as alpha:
        for nodes in (gone, strangers, []):
            reader, writer = await asyncio.open_connection(*alpha.pool.address)
            writer.write(encode_push_pull(PushPull(False, nodes)))
            async with asyncio.timeout(15):
                answer = await reader.read()
            writer.close()
        heard = read_stream(GossipEnvelope(), answer)
        assert isinstance(heard, PushPull)
        assert len(heard.nodes) == len(strangers) + 1
        assert [node.name for node in heard.nodes if node.state is NodeState.ALIVE] == ["alpha"]


async def test_an_encrypted_pool_rejects_a_plain_stream_at_its_first_byte() -> None:
    async with member("alpha", keys=(KEY,)) as alpha:
        reader, writer = await asyncio.open_connection(*alpha.pool.address)
        writer.write(bytes([MessageType.PUSH_PULL]))  # no further data
        async with asyncio.timeout(5):
            answer = await reader.read()
        writer.close()
    heard = read_stream(GossipEnvelope(keyring=Keyring([KEY])), answer)
    assert heard == ErrorReply(PLAIN_REFUSED)


async def test_invalid_messages_are_ignored() -> None:
    async with pair() as (alpha, beta):
        host, port = alpha.pool.address
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            for garbage in (
                b"",
                b"\xf4",
                b"\x08",
                b"\x08\x63",
                b"\x07\xff" + b"x" * 100,
                b"\x09\x81",
            ):
                sender.sendto(garbage, (host, port))
        for garbage in (b"\xf4", b"\x06\x81", b"\x0a\xff\xff\xff\xff"):
            reader, writer = await asyncio.open_connection(host, port)
            writer.write(garbage)
            writer.write_eof()
            async with asyncio.timeout(15):
                await reader.read()
            writer.close()
        beta.pool.user_event("still", b"here")
        await alpha.until(lambda: UserEvent(1, "still", b"here") in alpha.heard)
