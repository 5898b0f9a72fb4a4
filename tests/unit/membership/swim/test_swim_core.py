"""One SWIM core with arbitrary input, and small pools in special situations."""

import random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.errors import RemoteProtocolError, TooLarge
from registry.membership.addresses import Address
from registry.membership.interfaces import (
    JoinFinished,
    JoinUnconfirmed,
    LogNotice,
    OpenStream,
    SendPacket,
    SwimOutput,
)
from registry.membership.serf.config import SerfConfig
from registry.membership.swim import packets, precedence
from registry.membership.swim.config import SwimConfig
from registry.membership.swim.core import SwimCore
from registry.membership.swim.crypto import Keyring
from registry.membership.swim.exchange import interval_scale, validate_versions
from registry.membership.swim.packets import GossipEnvelope
from registry.membership.swim.wire import (
    Ack,
    Alive,
    Dead,
    ErrorReply,
    IndirectPing,
    MessageType,
    Nack,
    NodeState,
    Ping,
    PushPull,
    Suspect,
    SwimNode,
    Versions,
    decode_packet_message,
    decode_stream_message,
    encode,
    encode_push_pull,
    encode_user,
)
from support.gossip.compression import compress
from support.gossip.gossip_profiles import CONSUL_DEV
from support.gossip.gossip_streams import receive_stream_request, stream_reply
from support.gossip.invariants import assert_swim
from support.gossip.swim import RecordingDelegate, SwimPool

SOMEBODY = ("10.0.0.9", 8301)
KEY = bytes(16)
OTHER_KEY = bytes(32)
QUIET = SwimConfig()


def started(
    config: SwimConfig = QUIET, key: bytes | None = None
) -> tuple[SwimCore, RecordingDelegate]:
    keyring = Keyring([key]) if key is not None else None
    core = SwimCore(config, "me", ("10.0.0.1", 8301), rng=random.Random(1), keyring=keyring)
    delegate = RecordingDelegate(b"mine")
    core.start(delegate, 0)
    return core, delegate


def alive(name: str, incarnation: int = 1, versions: Versions | None = None) -> Alive:
    return Alive(incarnation, name, SOMEBODY, b"", versions or Versions())


def run_until(core: SwimCore, end_ms: int) -> None:
    """Advance the core at each of its deadlines, as a shell does."""
    while (at_ms := core.next_deadline_ms()) <= end_ms:
        core.advance(at_ms)


def sent(outputs: list[SwimOutput]) -> list[SendPacket]:
    return [output for output in outputs if isinstance(output, SendPacket)]


# Arbitrary input.

names = st.sampled_from(["me", "bob", "cid", ""])
numbers = st.integers(0, 0xFFFF_FFFF)
addresses = st.tuples(st.sampled_from(["10.0.0.9", "fd00::9"]), st.integers(0, 65535))
versions = st.builds(Versions, *[st.integers(0, 255)] * 6)
well_formed = st.one_of(
    st.builds(Ping, numbers, names, st.none() | addresses, names),
    st.builds(IndirectPing, numbers, addresses, names, st.booleans(), st.none() | addresses),
    st.builds(Ack, numbers, st.binary(max_size=50)),
    st.builds(Nack, numbers),
    st.builds(Suspect, numbers, names, names),
    st.builds(Dead, numbers, names, names),
    st.builds(Alive, numbers, names, addresses, st.binary(max_size=512), versions),
).map(encode)
typed = st.builds(lambda kind, data: bytes([kind]) + data, st.integers(0, 14), st.binary())
part = well_formed | typed | st.binary().map(encode_user)
wrapped = st.recursive(
    part,
    lambda inner: st.one_of(
        inner.map(compress),
        inner.map(packets.add_crc),
        st.lists(inner, min_size=1, max_size=4).map(packets.compound),
    ),
    max_leaves=6,
)
cut = st.builds(lambda data, length: data[:length], wrapped, st.integers(0, 200))
nodes = st.builds(
    SwimNode,
    names,
    addresses,
    st.binary(max_size=20),
    numbers,
    st.sampled_from(NodeState),
    st.just(Versions()) | versions,
)
streams = st.one_of(
    st.binary(max_size=300),
    typed,
    st.builds(PushPull, st.booleans(), st.lists(nodes, max_size=5), st.binary()).map(
        encode_push_pull
    ),
    well_formed,
    well_formed.map(compress),
)


@given(st.lists(st.binary(max_size=300) | wrapped | cut, max_size=10), st.booleans())
def test_no_packet_makes_the_core_raise(datagrams: list[bytes], is_encrypted: bool) -> None:
    """Invalid packets are counted and dropped, and all packets that the core sends are valid."""
    config = msgspec.structs.replace(QUIET, verifies_incoming=False)
    core, _ = started(config, KEY if is_encrypted else None)
    for now_ms, data in enumerate(datagrams):
        core.receive_packet(data, SOMEBODY, now_ms)
    core.advance(10_000)
    assert_swim(core)
    for packet in sent(core.take_output()):
        reader = GossipEnvelope(keyring=Keyring([KEY]) if is_encrypted else None)
        for message in reader.decode_packet(packet.data):
            decode_packet_message(message)


@given(streams, st.booleans())
def test_no_stream_makes_the_core_raise(data: bytes, is_encrypted: bool) -> None:
    core, _ = started(key=KEY if is_encrypted else None)
    receive_stream_request(core, data, 1)
    core.join(SOMEBODY)
    (opened,) = [output for output in core.take_output() if isinstance(output, OpenStream)]
    stream_reply(core, opened.token, data, 2)
    assert_swim(core)
    finished = [output for output in core.take_output() if isinstance(output, JoinFinished)]
    assert len(finished) == 1


@given(st.binary(min_size=1, max_size=300))
def test_random_bytes_are_counted_as_dropped_unless_they_are_valid(data: bytes) -> None:
    core, delegate = started()
    core.receive_packet(data, SOMEBODY, 1)
    counted = sum(v for k, v in core.statistics().items() if k.startswith("dropped_"))
    meant = delegate.received or sent(core.take_output())
    is_probe_traffic = data[0] in (*range(8), MessageType.COMPRESS, MessageType.NACK)
    assert counted or meant or is_probe_traffic


extremes = st.sampled_from([0, 1, 2, 2**31 - 1, 2**31, 2**31 + 1, 2**32 - 2, 2**32 - 1])


@given(st.lists(st.tuples(st.sampled_from([Alive, Suspect, Dead]), extremes | numbers), max_size=8))
def test_a_live_node_can_refute_every_claim(claims: list[tuple[type, int]]) -> None:
    """Whatever other nodes claim about "me", its refutation makes them believe that it is alive."""
    me, _ = started()
    other = SwimCore(QUIET, "other", SOMEBODY, rng=random.Random(1))
    other.start(RecordingDelegate(b""), 0)
    own = ("10.0.0.1", 8301)

    def word() -> bytes:
        node = me.node("me")
        assert node is not None
        return encode(Alive(node.incarnation, "me", own, node.meta, node.versions))

    other.receive_packet(word(), own, 1)
    for kind, incarnation in claims:
        claim = (
            Alive(incarnation, "me", own, b"forged", Versions())
            if kind is Alive
            else kind(incarnation, "me", "stranger")
        )
        for core in (other, me):
            core.receive_packet(encode(claim), SOMEBODY, 2)
    believed = other.node("me")
    assert believed is not None
    heard = (
        Alive(believed.incarnation, "me", own, believed.meta, believed.versions)
        if believed.state is NodeState.ALIVE
        else Suspect(believed.incarnation, "me", "other")
    )
    me.receive_packet(encode(heard), SOMEBODY, 3)
    other.receive_packet(word(), own, 4)
    believed = other.node("me")
    assert believed is not None
    assert (believed.state, believed.meta) == (NodeState.ALIVE, b"mine")


def test_an_invalid_message_does_not_affect_the_rest_of_its_packet() -> None:
    core, delegate = started()
    core.receive_packet(
        packets.compound([b"\xf4", encode(alive("bob")), b"\x04", encode_user(b"hello")]),
        SOMEBODY,
        1,
    )
    assert core.node("bob")
    assert delegate.received == [b"hello"]
    assert core.statistics()["dropped_message"] == 2


def test_invalid_packets_do_not_fill_the_log() -> None:
    core, _ = started()
    for _ in range(1000):
        core.receive_packet(b"\xf4", SOMEBODY, 1)
    notices = [output for output in core.take_output() if isinstance(output, LogNotice)]
    assert core.statistics()["dropped_message"] == 1000
    assert len(notices) == 10


@pytest.mark.parametrize(
    "versions",
    [
        pytest.param(Versions(protocol_min=0), id="least-0"),
        pytest.param(Versions(protocol_max=0), id="greatest-0"),
        pytest.param(Versions(protocol_min=4, protocol_max=3), id="least-above-greatest"),
    ],
)
def test_impossible_versions_are_ignored(versions: Versions) -> None:
    core, _ = started()
    core.receive_packet(encode(alive("bob", versions=versions)), SOMEBODY, 1)
    assert core.node("bob") is None
    assert core.statistics()["dropped_versions"] == 1


def test_a_node_that_the_serf_layer_refuses_is_ignored() -> None:
    core, delegate = started()
    delegate.refuses = lambda node: "wrong datacenter" if node.name == "bob" else None
    core.receive_packet(encode(alive("bob")), SOMEBODY, 1)
    assert core.node("bob") is None
    assert core.statistics()["dropped_refused"] == 1


@pytest.mark.parametrize("has_joined", [False, True])
def test_refused_gossip_is_a_warning_only_after_the_join(has_joined: bool) -> None:
    """A member may gossip to a new node before the reply to its join has arrived."""
    core, delegate = started()
    if has_joined:
        core.receive_packet(encode(alive("ann")), SOMEBODY, 1)
    delegate.refuses = lambda node: "another cluster"
    core.receive_packet(encode(alive("bob")), SOMEBODY, 1)
    notices = [each for each in core.take_output() if isinstance(each, LogNotice)]
    assert [each.is_warning for each in notices] == [has_joined]


def test_the_list_of_nodes_has_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(precedence, "NODES_MAX", 10)
    core, _ = started()
    for number in range(20):
        core.receive_packet(encode(alive(f"n{number}")), SOMEBODY, 1)
    assert len(core.nodes) == 10
    assert core.statistics()["dropped_too-many-nodes"] == 11


def test_an_alive_message_with_incarnation_0_is_not_a_join() -> None:
    core, delegate = started()
    core.receive_packet(encode(alive("bob", incarnation=0)), SOMEBODY, 1)
    assert ("join", "bob") not in delegate.events


# Packets.


@pytest.mark.parametrize(("protocol_max", "has_crc"), [(5, True), (4, False)])
def test_a_checksum_is_only_sent_to_nodes_that_understand_it(
    protocol_max: int, has_crc: bool
) -> None:
    core, _ = started()
    news = alive("bob", versions=Versions(protocol_max=protocol_max))
    core.receive_packet(encode(news), SOMEBODY, 1)
    core.receive_packet(encode(Ping(1, "me")), SOMEBODY, 1)
    (packet,) = sent(core.take_output())
    assert (packet.data[0] == MessageType.CRC) == has_crc


@pytest.mark.parametrize("key", [None, KEY], ids=["plain", "encrypted"])
def test_a_full_packet_needs_no_fragments_in_a_tunnel(key: bytes | None) -> None:
    """Tunnels have an MTU of 1,280 bytes or more. The headers of IPv6 and UDP take 48."""
    core, delegate = started(msgspec.structs.replace(QUIET, verifies_incoming=False), key)
    for number in range(100):
        core.receive_packet(encode(alive(f"node-{number}")), SOMEBODY, 1)
    delegate.outgoing = [b"serf" * 10] * 50
    lengths = []
    for _ in range(30):
        core.receive_packet(encode(Ping(1, "me")), SOMEBODY, 1)
        (packet,) = sent(core.take_output())
        lengths.append(len(packet.data))
    assert 1180 < max(lengths) + 48 <= 1280


def test_the_largest_query_fits_into_a_packet() -> None:
    core, delegate = started(msgspec.structs.replace(QUIET, verifies_incoming=False), KEY)
    query = bytes(SerfConfig().query_bytes_max)
    delegate.outgoing = [query]
    core.receive_packet(encode(Ping(1, "me")), SOMEBODY, 1)
    (packet,) = sent(core.take_output())
    assert encode_user(query) in core.envelope.decode_packet(packet.data)


def test_serf_messages_follow_news_about_nodes_in_a_packet() -> None:
    core, delegate = started()
    delegate.outgoing = [b"hello"]
    core.receive_packet(encode(Ping(1, "me")), SOMEBODY, 1)
    (packet,) = sent(core.take_output())
    kinds = [message[0] for message in GossipEnvelope().decode_packet(packet.data)]
    assert kinds == [MessageType.ACK, MessageType.ALIVE, MessageType.USER]


@pytest.mark.parametrize("seed", range(5))
def test_gossip_goes_to_the_nodes_of_a_small_pool_in_turn(seed: int) -> None:
    print(f"seed={seed}")
    pool = SwimPool(seed, config=QUIET)
    pool.grow(9)
    pool.run(60_000)
    core = pool.nodes["n0"].core
    others = {node.address for node in core.nodes if node.name != "n0"}
    now_ms = pool.now_ms
    core.update_meta(b"news")
    told: list[Address] = []
    for _ in range(3):  # three nodes at a time
        now_ms += QUIET.gossip_interval_ms
        core.advance(now_ms)
        told += [packet.address for packet in sent(core.take_output())]
    assert set(told) == others


def test_gossip_goes_to_a_few_nodes_of_a_larger_pool() -> None:
    core, _ = started(msgspec.structs.replace(QUIET, probe_interval_ms=10**6))
    for number in range(20):
        address = (f"10.0.1.{number}", 8301)
        core.receive_packet(
            encode(Alive(1, f"node-{number}", address, b"", Versions())), SOMEBODY, 1
        )
    run_until(core, 10_000)  # until all news has been sent
    core.take_output()
    run_until(core, 11_000)
    assert sent(core.take_output()) == []
    core.update_meta(b"news")
    core.advance(core.next_deadline_ms())
    assert len({packet.address for packet in sent(core.take_output())}) == 3


def test_more_messages_than_a_compound_holds_go_in_several_packets() -> None:
    core, delegate = started(msgspec.structs.replace(QUIET, packet_bytes_max=9000))
    delegate.outgoing = [b"x"] * 300
    core.receive_packet(encode(Ping(1, "me")), SOMEBODY, 1)
    counts = [len(list(GossipEnvelope().decode_packet(p.data))) for p in sent(core.take_output())]
    assert counts == [127, 127, 48]


def test_user_messages_are_sent_and_received_only_by_packet() -> None:
    core, delegate = started()
    core.send_user(SOMEBODY, b"hello")
    assert core.take_output() == [SendPacket(SOMEBODY, encode_user(b"hello"))]
    data = GossipEnvelope().encode_stream(b"\x08\x81\xaaUserMsgLen\x03tcp")
    assert receive_stream_request(core, data, 1) is None
    core.receive_packet(encode_user(b"hello"), SOMEBODY, 1)
    assert delegate.received == [b"hello"]


# Streams.


@pytest.mark.parametrize(("name", "is_answered"), [("me", True), ("", True), ("bob", False)])
def test_a_ping_by_stream_is_answered_if_it_is_for_this_node(name: str, is_answered: bool) -> None:
    core, _ = started()
    reply = receive_stream_request(core, encode(Ping(7, name)), 1)
    assert reply == (encode(Ack(7)) if is_answered else None)


@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        pytest.param(KEY, None, id="plain-to-encrypted"),
        pytest.param(None, KEY, id="encrypted-to-plain"),
        pytest.param(KEY, OTHER_KEY, id="other-key"),
    ],
)
def test_a_stream_with_the_wrong_encryption_gets_an_error_reply(
    ours: bytes | None, theirs: bytes | None
) -> None:
    core, _ = started(key=ours)
    peer = GossipEnvelope(keyring=Keyring([theirs]) if theirs is not None else None)
    data = peer.encode_stream(encode(Ping(7, "me")))
    reply = receive_stream_request(core, data, 1)
    assert reply is not None
    reader = GossipEnvelope(keyring=Keyring([ours]) if ours is not None else None)
    assert isinstance(decode_stream_message(reader.decode_stream(reply)), ErrorReply)


def test_an_unexpected_message_on_a_stream_gets_no_reply() -> None:
    core, _ = started()
    assert receive_stream_request(core, encode(Ack(1)), 1) is None
    assert receive_stream_request(core, b"\x00\xc1", 1) is None
    assert core.statistics()["dropped_stream"] == 2


@pytest.mark.parametrize(
    ("reply", "error"),
    [
        pytest.param(None, "no connection", id="no-connection"),
        pytest.param(b"", "closed without an answer", id="silence"),
        pytest.param(encode(ErrorReply("no")), "remote error: no", id="an-error"),
        pytest.param(encode(Ack(1)), "the reply is not a push/pull", id="something-else"),
        pytest.param(b"\x06\xc1", "not readable", id="nonsense"),
    ],
)
def test_a_join_that_fails_says_why(reply: bytes | None, error: str) -> None:
    core, _ = started()
    token = core.join(SOMEBODY)
    core.take_output()
    stream_reply(core, token, reply, 1)
    (finished,) = [o for o in core.take_output() if isinstance(o, JoinFinished)]
    assert finished.token == token
    assert finished.error is not None
    assert error in finished.error


def test_a_failed_push_pull_is_logged() -> None:
    core, _ = started()
    core.rejoin(SOMEBODY)
    (stream,) = [o for o in core.take_output() if isinstance(o, OpenStream)]
    stream_reply(core, stream.token, None, 1)
    (notice,) = core.take_output()
    assert isinstance(notice, LogNotice)
    assert notice.text.startswith("push/pull failed: address=10.0.0.9:8301")


def test_no_ping_by_stream_when_no_time_is_left() -> None:
    """In Consul's development profile the probe timeout is as long as the probe interval."""
    core, _ = started(CONSUL_DEV.swim)
    core.receive_packet(encode(alive("bob")), SOMEBODY, 1)
    for now_ms in (100, 200):
        core.advance(now_ms)
    assert not [o for o in core.take_output() if isinstance(o, OpenStream)]
    node = core.node("bob")
    assert node is not None
    assert node.state is NodeState.SUSPECT


@pytest.mark.parametrize("reply", [None, b"", b"\x06"], ids=["failed", "silence", "nonsense"])
def test_a_ping_by_stream_without_a_valid_answer_does_not_count(reply: bytes | None) -> None:
    core, _ = started()
    core.receive_packet(encode(alive("bob")), SOMEBODY, 1)
    for now_ms in (1000, 1600):
        core.advance(now_ms)
    (stream,) = [o for o in core.take_output() if isinstance(o, OpenStream)]
    stream_reply(core, stream.token, reply, 1700)
    run_until(core, 3000)
    node = core.node("bob")
    assert node is not None
    assert node.state is NodeState.SUSPECT


# Push/pull.


@pytest.mark.parametrize(
    ("node_count", "scale"), [(1, 1), (32, 1), (33, 2), (64, 2), (65, 3), (128, 3), (129, 4)]
)
def test_large_pools_exchange_states_less_often(node_count: int, scale: int) -> None:
    assert interval_scale(node_count) == scale


ALIVE = NodeState.ALIVE
DEAD = NodeState.DEAD


@pytest.mark.parametrize(
    ("spoken", "fits"),
    [
        pytest.param([], True, id="no-nodes"),
        pytest.param([(ALIVE, Versions()), (DEAD, Versions())], True, id="all-the-same"),
        pytest.param([(DEAD, Versions(0, 0, 0, 0, 0, 0))], True, id="none-alive"),
        pytest.param(
            [(ALIVE, Versions()), (DEAD, Versions(0, 0, 0, 0, 0, 0))], False, id="no-versions"
        ),
        pytest.param(
            [(ALIVE, Versions()), (ALIVE, Versions(3, 5, 3))], False, id="newer-least-version"
        ),
        pytest.param(
            [(ALIVE, Versions(delegate_current=5)), (ALIVE, Versions(delegate_max=4))],
            False,
            id="serf-too-new",
        ),
    ],
)
def test_all_nodes_must_use_versions_that_live_nodes_understand(
    spoken: list[tuple[NodeState, Versions]], fits: bool
) -> None:
    if fits:
        validate_versions(spoken)
    else:
        with pytest.raises(RemoteProtocolError, match="version"):
            validate_versions(spoken)


def test_a_refused_joiner_gets_a_reply_and_learns_of_the_refusal_later() -> None:
    pool = SwimPool(1, config=QUIET)
    ann = pool.add("ann")
    bob = pool.add("bob")
    ann.delegate.refuses = lambda node: "wrong datacenter" if node.name == "bob" else None
    pool.ask(bob, lambda core: core.join(ann.address))
    pool.run(3000)
    assert [type(o) for o in bob.outputs if not isinstance(o, LogNotice)] == [
        JoinFinished,
        JoinUnconfirmed,
    ]
    assert ann.sees("bob") is None
    assert ann.core.statistics()["dropped_merge"] == 1


def test_a_join_that_our_own_rules_refuse_fails() -> None:
    pool = SwimPool(1, config=QUIET)
    ann = pool.add("ann")
    bob = pool.add("bob")
    bob.delegate.refuses = lambda node: "wrong datacenter" if node.name == "ann" else None
    pool.ask(bob, lambda core: core.join(ann.address))
    pool.run(1000)
    assert JoinFinished(1, ann.address, "wrong datacenter") in bob.outputs
    assert bob.sees("ann") is None


def test_a_node_without_a_port_gets_our_port() -> None:
    core, _ = started()
    stranger = SwimNode("bob", ("10.0.0.9", 0), b"", 1)
    receive_stream_request(core, encode_push_pull(PushPull(False, [stranger])), 1)
    node = core.node("bob")
    assert node is not None
    assert node.address == ("10.0.0.9", 8301)


def test_the_serf_part_of_a_push_pull_goes_to_the_delegate() -> None:
    core, delegate = started()
    receive_stream_request(core, encode_push_pull(PushPull(True, [], b"tail")), 1)
    receive_stream_request(core, encode_push_pull(PushPull(False, [])), 1)
    assert delegate.merged == [b"tail"]


# Small pools.


def test_a_pool_with_encryption_and_compression_works() -> None:
    pool = SwimPool(2, config=SwimConfig(), keys=[KEY])
    pool.grow(5)
    assert pool.run(10_000, lambda: all(len(n.core.nodes) == 5 for n in pool.running))
    pool.run(30_000)
    assert all(other.state is NodeState.ALIVE for node in pool.running for other in node.core.nodes)
    assert all(node.delegate.rtts for node in pool.running)


def test_a_change_of_meta_reaches_all_nodes() -> None:
    pool = SwimPool(3, config=QUIET)
    pool.grow(5)
    pool.run(5000)
    pool.ask(pool.nodes["n2"], lambda core: core.update_meta(b"new"))
    pool.run(5000)
    for node in pool.running:
        seen = node.core.node("n2")
        assert seen is not None
        assert (seen.meta, seen.incarnation) == (b"new", 2)
        assert ("update", "n2") in node.delegate.events


def test_meta_has_a_limit() -> None:
    core, _ = started()
    with pytest.raises(TooLarge):
        core.update_meta(bytes(513))


def test_relays_have_a_limit() -> None:
    core, _ = started()
    for number in range(1100):
        request = IndirectPing(number, ("10.0.0.8", 0), "bob")
        core.receive_packet(encode(request), SOMEBODY, 1)
    assert core.statistics()["dropped_too-many-relays"] == 76
    assert {packet.address for packet in sent(core.take_output())} == {("10.0.0.8", 8301)}


# Extra probes in large pools.


def member_of(count: int, name: str, seed: int = 1) -> SwimCore:
    """Return the core of one of the nodes n0, n1, …, which knows all others and has no news."""
    config = msgspec.structs.replace(QUIET, stream_ping=False)
    core = SwimCore(config, name, address_in_pool(name), rng=random.Random(seed))
    core.start(RecordingDelegate(), 0)
    for number in range(count):
        if f"n{number}" != name:
            said = Alive(1, f"n{number}", address_in_pool(f"n{number}"), b"", Versions())
            core.receive_packet(encode(said), SOMEBODY, 0)
    core.take_output()
    return core


def address_in_pool(name: str) -> tuple[str, int]:
    return f"10.1.0.{name[1:]}", 8301


def pinged(outputs: list[SwimOutput]) -> list[str]:
    """Return the names of the pinged nodes, in order."""
    return [
        message.node
        for packet in sent(outputs)
        for part in GossipEnvelope().decode_packet(packet.data)
        if isinstance(message := decode_packet_message(part), Ping)
    ]


def run_answered(core: SwimCore, until_ms: int) -> list[SwimOutput]:
    """Let time pass, and answer every ping at once."""
    seen: list[SwimOutput] = []
    while (at_ms := core.next_deadline_ms()) <= until_ms:
        core.advance(at_ms)
        for output in core.take_output():
            seen.append(output)
            if not isinstance(output, SendPacket):
                continue
            for part in GossipEnvelope().decode_packet(output.data):
                message = decode_packet_message(part)
                if isinstance(message, Ping):
                    core.receive_packet(encode(Ack(message.seq_no, b"")), output.address, at_ms)
    return seen


def test_each_member_of_a_large_pool_is_probed_in_every_interval() -> None:
    names = [f"n{number}" for number in range(30)]
    successors = []
    for name in names:
        probes = pinged(run_answered(member_of(30, name), 10_000))
        often = [other for other in names if probes.count(other) >= 9]
        assert len(often) == 1
        assert len(probes) in (19, 20)
        successors += often
    assert sorted(successors) == sorted(names)


def test_members_of_a_small_pool_are_only_probed_in_turn() -> None:
    probes = pinged(run_answered(member_of(10, "n0"), 10_000))
    assert len(probes) in (9, 10), "one per interval"
    assert all(probes.count(name) <= 2 for name in probes)


def test_a_suspect_of_a_large_pool_is_challenged_by_eight_at_once() -> None:
    names = [f"n{number}" for number in range(40)]
    challengers = []
    for name in names[1:]:
        core = member_of(40, name)
        core.receive_packet(encode(Suspect(1, "n0", "n39")), SOMEBODY, 5)
        outputs = core.take_output()
        if pinged(outputs) == ["n0"]:
            challengers.append(name)
            (packet,) = sent(outputs)
            (_, accusation) = map(
                decode_packet_message, GossipEnvelope().decode_packet(packet.data)
            )
            assert accusation == Suspect(1, "n0", name), "so that it can contradict"
        else:
            assert pinged(outputs) == []
    assert len(challengers) == 8


def test_an_answer_to_a_probe_counts_for_ten_intervals() -> None:
    core = member_of(3, "n0")
    core.advance(1000)
    assert not core.is_answered
    (packet, *_) = sent(core.take_output())
    ping = decode_packet_message(next(iter(GossipEnvelope().decode_packet(packet.data))))
    core.receive_packet(encode(Ack(ping.seq_no)), SOMEBODY, 1001)
    assert core.is_answered
    core.advance(11_001)
    assert not core.is_answered


def test_a_suspect_in_a_small_pool_is_not_challenged() -> None:
    for number in range(1, 10):
        core = member_of(10, f"n{number}")
        core.receive_packet(encode(Suspect(1, "n0", "n9")), SOMEBODY, 5)
        assert pinged(core.take_output()) == []


def test_a_challenger_pings_twice_and_then_accuses() -> None:
    accused = set()
    for number in range(1, 40):
        core = member_of(40, f"n{number}")
        core.receive_packet(encode(Suspect(1, "n0", "n39")), SOMEBODY, 5)
        if pinged(core.take_output()) != ["n0"]:
            continue
        core.advance(505)
        assert "n0" in pinged(core.take_output())
        core.advance(1005)
        assert core.health_score > 0, "no helper sent a nack"
        for packet in sent(core.take_output()):
            accused |= {
                message.accuser
                for part in GossipEnvelope().decode_packet(packet.data)
                if isinstance(message := decode_packet_message(part), Suspect)
            }
    assert len(accused) >= 8


def test_a_node_that_suspects_all_others_challenges_only_a_few() -> None:
    core = member_of(40, "n0")
    for number in range(1, 40):
        core.receive_packet(encode(Suspect(1, f"n{number}", "n39")), SOMEBODY, 5)
    assert len(pinged(core.take_output())) == 3


@pytest.mark.parametrize("seed", range(20))
def test_many_joins_cause_an_early_push_pull(seed: int) -> None:
    """Also if a regular push/pull happens to be due while nodes are still joining."""
    core = member_of(100, "n0", seed=seed)
    early = [o for o in run_answered(core, 9_999) if isinstance(o, OpenStream)]
    later = [o for o in run_answered(core, 20_000) if isinstance(o, OpenStream)]
    assert later
    assert len(early + later) <= 2, "the regular interval of this pool is 90 s"
    assert isinstance(decode_stream_message(later[-1].content.encode()), PushPull)


def test_a_node_that_was_paused_does_not_suspect_others() -> None:
    """Messages from the pause still wait in the sockets, so the clock alone must not decide."""
    core = member_of(40, "n0")
    for number in range(1, 10):
        core.receive_packet(encode(Suspect(1, "n20", f"n{number}")), SOMEBODY, 5)
    core.advance(1000)
    assert [n.name for n in core.nodes if n.state is NodeState.SUSPECT] == ["n20"]
    core.advance(30_000)
    assert [n.name for n in core.nodes if n.state is NodeState.SUSPECT] == ["n20"]
    core.receive_packet(
        encode(Alive(2, "n20", address_in_pool("n20"), b"", Versions())), SOMEBODY, 30_001
    )
    assert all(node.state is NodeState.ALIVE for node in core.nodes)
    assert core.health_score == 0


@pytest.mark.parametrize(("late_ms", "is_slowed"), [(0, False), (300, False), (700, True)])
def test_a_node_whose_timer_is_late_probes_less_often(late_ms: int, is_slowed: bool) -> None:
    """Acks arrive with the next turn of the loop. Once the node has CPU again, it recovers."""
    core = member_of(18, "n0")
    probes = set()
    unanswered = []
    while (now_ms := core.next_deadline_ms() + late_ms) < 60_000:
        core.advance(now_ms)
        for seq_no, address in unanswered:
            core.receive_packet(encode(Ack(seq_no, b"")), address, now_ms)
        unanswered = [
            (message.seq_no, packet.address)
            for packet in sent(core.take_output())
            for part in GossipEnvelope().decode_packet(packet.data)
            if isinstance(message := decode_packet_message(part), Ping)
        ]
        probes.update(unanswered)
    assert len(probes) < 45 if is_slowed else len(probes) > 80
    for seq_no, address in unanswered:
        core.receive_packet(encode(Ack(seq_no, b"")), address, 60_000)
    run_answered(core, 120_000)
    assert len(pinged(run_answered(core, 130_000))) == 20


def test_a_suspect_is_declared_dead_after_its_timeout() -> None:
    core = member_of(100, "n0")
    for number in range(1, 10):
        core.receive_packet(encode(Suspect(1, "n20", f"n{number}")), SOMEBODY, 5)
    run_answered(core, 7004)
    assert [n.name for n in core.nodes if n.state is NodeState.SUSPECT] == ["n20"]
    run_answered(core, 7005)
    assert [n.name for n in core.nodes if n.state is NodeState.DEAD] == ["n20"]


@pytest.mark.parametrize("order", [1, -1], ids=["suspected first", "moved first"])
@pytest.mark.parametrize("meta", [b"bob", b"another agent"])
def test_a_moved_suspect_needs_no_further_accusers(order: int, meta: bytes) -> None:
    core, _ = started()
    old = Alive(1, "bob", SOMEBODY, b"bob", Versions())
    new = Alive(1, "bob", ("10.1.0.9", 8301), meta, Versions())
    news: list[Suspect | Alive] = [Suspect(1, "bob", "me"), new]
    for message in (alive("cid"), alive("dan"), old, *news[::order]):
        core.receive_packet(encode(message), SOMEBODY, 0)
    min_ms = QUIET.suspicion_mult * QUIET.probe_interval_ms
    for end_ms, expected in ((min_ms - 1, old), (min_ms, new if meta == old.meta else old)):
        run_until(core, end_ms)
        assert [each.address for each in core.nodes if each.name == "bob"] == [expected.address]


def test_any_node_probes_the_old_address_of_a_moved_one_at_once() -> None:
    for number in range(12):  # more than a suspect has challengers
        core = member_of(20, f"n{number}")
        core._context.health.change(7)  # as after a partition
        for address in (SOMEBODY, ("10.9.0.9", 8301)):
            core.receive_packet(encode(Alive(1, "bob", address, b"bob", Versions())), SOMEBODY, 5)
        assert pinged(core.take_output()) == ["bob"]
        run_until(core, 1005)
        assert [each.state for each in core.nodes if each.name == "bob"] == [NodeState.SUSPECT]
