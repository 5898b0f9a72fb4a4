"""The work of a push/pull grows with the changes, not with the pool. These tests count calls."""

import sys
import weakref
from collections.abc import Callable
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from registry.agent.gossip.consul_servers import CONSUL_SERVERS
from registry.membership.fields import unpack_prefix
from registry.membership.interfaces import OpenStream, StreamSteps
from registry.membership.merge_rules import LanRules
from registry.membership.pool_core import PoolCore
from registry.membership.serf import messages
from registry.membership.settings import PoolSettings
from registry.membership.shell.live_core import LiveCore, now_ms
from registry.membership.swim.stream_reader import StreamBuffer
from registry.membership.swim.wire import (
    NodeState,
    PushPull,
    SwimNode,
    decode_stream_message,
    encode_push_pull,
)
from support.gossip.gossip_streams import receive_stream_request, stream_reply
from support.gossip.pool import server_member

ADDRESS = "10.1.0.1", 8301


def node(number: int) -> SwimNode:
    tags = messages.encode_tags(
        {"role": "node", "dc": "dc1", "id": str(number), "cluster": "0" * 36}
    )
    return SwimNode(f"n{number}", (f"10.0.0.{number}", 8301), tags, 1)


def pool_of(count: int) -> PoolCore:
    """Return a blank server that knows this many clients. A fifth of them have left."""
    settings = PoolSettings(
        name="me",
        tags=server_member("me").tags,
        bind=ADDRESS,
        rules=LanRules(name="me", node_id="me", datacenter="dc1"),
        foreign_servers=CONSUL_SERVERS,
    )
    live = LiveCore(settings)
    nodes = list(map(node, range(count)))
    live.begin(ADDRESS, None, None)
    core = live.running
    receive_stream_request(core, encode_push_pull(PushPull(True, nodes)), now_ms())
    for each in nodes[::5]:
        core.swim.declare_dead(each)
        core.serf.intents.force_leave(each.name)
    return core


def decoded(data: bytes | None) -> PushPull:
    message = decode_stream_message(data or b"")
    assert isinstance(message, PushPull)
    return message


def ask(core: PoolCore, *nodes: SwimNode) -> PushPull:
    return decoded(receive_stream_request(core, encode_push_pull(PushPull(False, nodes)), now_ms()))


def reply_of(steps: StreamSteps) -> bytes:
    with pytest.raises(StopIteration) as end:
        next(steps)
    data: bytes = end.value.value.encode()
    return data


def python_calls(work: Callable[[], object]) -> int:
    events = list[str]()
    before = sys.getprofile()
    sys.setprofile(
        lambda frame, event, _: events.append(event + frame.f_globals.get("__name__", ""))
    )
    try:
        work()
    finally:
        sys.setprofile(before)
    return sum(event.startswith("callregistry.membership") for event in events)


@pytest.mark.parametrize(("join", "is_whole"), [(True, False), (True, True), (False, True)])
def test_known_members_cost_no_calls(join: bool, is_whole: bool) -> None:
    def calls(count: int) -> int:
        core = pool_of(count)
        known = ask(core) if is_whole else PushPull(False, [])
        request = encode_push_pull(PushPull(join, [node(250), *known.nodes], known.user_state))
        made = python_calls(
            lambda: reply_of(core.swim.handle_request(core.swim.read_stream(request)))
        )
        assert core.swim.node("n250")
        return made

    assert calls(20) >= calls(100) > 0  # the first one may also fill caches


@pytest.mark.parametrize("join", [True, False])
def test_the_tags_of_many_new_members_are_decoded_in_steps(
    join: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    core = pool_of(1)
    nodes = [
        replace(node(n), meta=messages.encode_tags({**server_member("s").tags, "id": str(n)}))
        for n in range(1, 250)
    ]
    unpack = Mock(wraps=unpack_prefix)
    monkeypatch.setattr(messages, "unpack_prefix", unpack)
    for _ in core.swim.handle_request(PushPull(join, nodes)):
        assert unpack.call_count < len(nodes)
        unpack.reset_mock()
    assert 0 < unpack.call_count < len(nodes)
    assert all(core.swim.node(each.name) for each in nodes)


def test_a_reply_has_each_earlier_change() -> None:
    core = pool_of(10)
    changes: list[Callable[[], object]] = [
        lambda: ask(core, replace(node(1), state=NodeState.SUSPECT, incarnation=2)),
        lambda: ask(core, replace(node(1), meta=node(99).meta, incarnation=3)),
        lambda: ask(core, replace(node(2), state=NodeState.LEFT)),
        lambda: core.swim.declare_dead(node(2)),
        lambda: ask(core, replace(node(2), state=NodeState.LEFT)),
        lambda: ask(core, replace(node(2), address=node(99).address)),
        lambda: ask(core, replace(core.swim.nodes[0], state=NodeState.DEAD)),
        lambda: ask(core, replace(node(0), incarnation=2)),
        lambda: core.swim.expel("n3"),
        lambda: core.serf.intents.force_leave("n5", prune=True),
        lambda: core.serf.set_tags({"a": "b"}),
        core.swim.leave,
    ]
    for change in changes:
        before = core.swim.nodes
        change()
        reply = ask(core)
        assert reply.nodes == core.swim.nodes != before
        state = messages.decode(reply.user_state)
        members = core.serf.members
        assert isinstance(state, messages.State)
        assert list(state.status_times) == [each.name for each in members]
        assert list(state.left_members) == [each.name for each in members if each.status.is_gone]


def test_only_requests_that_wait_together_share_a_reply() -> None:
    swim = pool_of(3).swim
    first, second = (swim.handle_request(PushPull(True, [node(n)])) for n in (7, 8))
    shared = reply_of(first)
    later = swim.handle_request(PushPull(True, [node(9)]))
    assert reply_of(second) is shared
    assert decoded(reply_of(later)).nodes[-2:] == [node(7), node(8)]


def test_the_confirmation_of_a_join_does_not_repeat_a_large_pool() -> None:
    core = pool_of(0)
    start_ms = now_ms()
    reply = encode_push_pull(PushPull(True, list(map(node, range(40)))))
    stream_reply(core, core.swim.join(node(99).address), reply, start_ms)
    core.take_output()
    core.advance(start_ms + 1000)
    streams = [each for each in core.take_output() if isinstance(each, OpenStream)]
    (confirmation,) = (each for each in streams if each.address == node(99).address)
    assert [each.name for each in decoded(confirmation.content.encode()).nodes] == ["me"]


@pytest.mark.parametrize(
    ("known", "received", "gossiped"),
    [
        pytest.param(0, 11, 0, id="alone-into-a-large-pool"),
        pytest.param(0, 10, 10, id="alone-into-a-small-pool"),
        pytest.param(1, 11, 11, id="two-pools-merge"),
    ],
)
def test_a_new_member_does_not_gossip_a_large_pool_back_to_it(
    known: int, received: int, gossiped: int
) -> None:
    core = pool_of(0)
    ask(core, *map(node, range(known)))
    queued = core.swim.statistics()["broadcast_queue"]
    nodes = [node(100 + number) for number in range(received)]
    reply = encode_push_pull(PushPull(True, nodes))
    stream_reply(core, core.swim.join(nodes[0].address), reply, now_ms())
    assert core.swim.statistics()["broadcast_queue"] == queued + gossiped
    assert ask(core).nodes[-received:] == nodes


def test_the_timers_and_gauges_of_serf_skip_live_members() -> None:
    def calls(count: int) -> int:
        core = pool_of(0)
        ask(core, *map(node, range(count)))
        core.at(now_ms() + 60_000)
        return python_calls(core.serf.advance) + python_calls(core.serf.statistics)

    assert calls(20) == calls(100)


def test_the_buffer_of_a_stream_is_freed_without_the_garbage_collector() -> None:
    buffer = StreamBuffer()
    assert buffer.feed(encode_push_pull(PushPull(True, [node(1)])))
    reference = weakref.ref(buffer)
    del buffer
    assert reference() is None
