"""The protocol without a socket: which frames are sent, accepted and rejected."""

import struct
from collections.abc import Callable

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.errors import (
    LocalProtocolError,
    NoLeader,
    Overloaded,
    RemoteProtocolError,
    TooLarge,
)
from registry.rpc.faults import Fault, error_of, fault_of
from registry.rpc.stream import (
    PREFACE,
    AnyFrame,
    Cancel,
    ConnectionLimits,
    Goodbye,
    Hello,
    Pong,
    RpcFailure,
    RpcNotice,
    RpcPing,
    RpcRequest,
    RpcResponse,
    Side,
    Stream,
    StreamPhase,
)

CLIENT = Hello("dc1", "client")
SERVER = Hello("dc1", "server", "id-1", "127.0.0.1:8300")


def raw(frame: AnyFrame) -> bytes:
    body = msgspec.msgpack.encode(frame)
    return struct.pack(">I", len(body)) + body


def pair(limits: ConnectionLimits | None = None) -> tuple[Stream, Stream]:
    """Return a dialler and an acceptor that have both said Hello."""
    dialler = Stream(Side.DIALLER, CLIENT, limits)
    acceptor = Stream(Side.ACCEPTOR, SERVER, limits)
    assert acceptor.receive(dialler.data_to_send()) == [CLIENT]
    acceptor.welcome()
    assert dialler.receive(acceptor.data_to_send()) == [SERVER]
    return dialler, acceptor


def test_hello_opens_both_sides() -> None:
    dialler, acceptor = pair()
    assert (dialler.phase, acceptor.phase) == (StreamPhase.OPEN, StreamPhase.OPEN)
    assert (dialler.peer, acceptor.peer) == (SERVER, CLIENT)


def test_a_frame_is_its_length_and_an_array_that_begins_with_its_kind() -> None:
    dialler, _ = pair()
    dialler.request("read", b"\x01")
    assert dialler.data_to_send() == b"\x00\x00\x00\x0b" + b"\x94\x03\x01\xa4read\xc4\x01\x01"


def test_answers_come_in_any_order() -> None:
    dialler, acceptor = pair()
    first = dialler.request("a", b"1")
    second = dialler.request("b", b"2")
    frames = acceptor.receive(dialler.data_to_send())
    assert frames == [RpcRequest(first, "a", b"1"), RpcRequest(second, "b", b"2")]
    acceptor.respond(second, b"two")
    acceptor.fail(first, fault_of(NoLeader()))
    answers = dialler.receive(acceptor.data_to_send())
    assert answers[0] == RpcResponse(second, b"two")
    assert isinstance(answers[1], RpcFailure)
    assert isinstance(error_of(answers[1].fault), NoLeader)
    assert dialler.requests_open == acceptor.requests_open == 0


def test_a_cancel_is_sent_once_and_the_late_answer_is_dropped() -> None:
    dialler, acceptor = pair()
    request = dialler.request("a", b"")
    acceptor.receive(dialler.data_to_send())
    acceptor.respond(request, b"too late")
    crossing = acceptor.data_to_send()
    dialler.cancel(request)
    dialler.cancel(request)
    cancel = dialler.data_to_send()
    assert cancel == raw(Cancel(request))
    assert dialler.receive(crossing) == []
    assert acceptor.receive(cancel) == []


def test_a_cancelled_request_is_not_answered() -> None:
    dialler, acceptor = pair()
    request = dialler.request("a", b"")
    acceptor.receive(dialler.data_to_send())
    dialler.cancel(request)
    assert acceptor.receive(dialler.data_to_send()) == [Cancel(request)]
    acceptor.respond(request, b"unwanted")
    acceptor.fail(request, fault_of(NoLeader()))
    assert acceptor.data_to_send() == b""


def test_notices_and_pings() -> None:
    dialler, acceptor = pair()
    dialler.notice("raft", b"x")
    dialler.ping(7)
    assert acceptor.receive(dialler.data_to_send()) == [RpcNotice("raft", b"x")]
    assert dialler.receive(acceptor.data_to_send()) == [Pong(7)]


def test_after_goodbye_open_requests_are_answered_and_new_ones_rejected() -> None:
    dialler, acceptor = pair()
    request = dialler.request("a", b"")
    acceptor.receive(dialler.data_to_send())
    acceptor.goodbye("restarting")
    acceptor.respond(request, b"done")
    assert dialler.receive(acceptor.data_to_send()) == [
        Goodbye("restarting"),
        RpcResponse(request, b"done"),
    ]
    assert dialler.phase is StreamPhase.LEAVING
    with pytest.raises(LocalProtocolError):
        dialler.request("b", b"")


def test_an_acceptor_may_refuse_with_a_reason() -> None:
    dialler = Stream(Side.DIALLER, CLIENT)
    acceptor = Stream(Side.ACCEPTOR, SERVER)
    acceptor.receive(dialler.data_to_send())
    acceptor.goodbye("this is dc2")
    assert dialler.receive(acceptor.data_to_send()) == [Goodbye("this is dc2")]


def test_requests_beyond_the_limit_are_refused_by_both_sides() -> None:
    dialler, _ = pair(ConnectionLimits(requests_max=1))
    _, acceptor = pair(ConnectionLimits(requests_max=1))
    dialler.request("a", b"")
    with pytest.raises(Overloaded):
        dialler.request("b", b"")
    assert acceptor.receive(raw(RpcRequest(1, "a", b"")) + raw(RpcRequest(2, "b", b""))) == [
        RpcRequest(1, "a", b"")
    ]
    refusal = msgspec.msgpack.decode(acceptor.data_to_send()[4:], type=RpcFailure)
    assert refusal.id == 2
    assert isinstance(error_of(refusal.fault), Overloaded)


def test_a_frame_that_is_too_large_is_not_sent() -> None:
    dialler, acceptor = pair(ConnectionLimits(frame_bytes_max=200, request_bytes_max=200))
    with pytest.raises(TooLarge):
        dialler.request("a", bytes(200))
    assert dialler.data_to_send() == b""
    request = dialler.request("a", b"")
    acceptor.receive(dialler.data_to_send())
    acceptor.respond(request, bytes(200))
    assert (
        error_of(_only_failure(dialler.receive(acceptor.data_to_send())))
        .args[0]
        .startswith("a message of 2")
    )


def _only_failure(frames: list[AnyFrame]) -> Fault:
    (frame,) = frames
    assert isinstance(frame, RpcFailure)
    return frame.fault


BROKEN_ACCEPTOR = [
    pytest.param(lambda: b"GET / HTTP/1.1\r\n", "another protocol", id="another protocol"),
    pytest.param(lambda: PREFACE[:5] + b"?", "another protocol", id="a wrong preface"),
    pytest.param(lambda: PREFACE + raw(RpcPing(1)), "Ping is out of place", id="no Hello first"),
    pytest.param(
        lambda: PREFACE + raw(CLIENT) + raw(CLIENT), "Hello is out of place", id="two Hellos"
    ),
    pytest.param(
        lambda: PREFACE + raw(CLIENT) + raw(RpcPing(1)),
        "Ping is out of place",
        id="does not wait for the answer",
    ),
    pytest.param(
        lambda: PREFACE + raw(RpcFailure(1, Fault((), ""))),
        "invalid frame",
        id="a failure, whose fields are not even decoded",
    ),
    pytest.param(
        lambda: PREFACE + struct.pack(">I", 5000), "5000 bytes is over", id="a long Hello"
    ),
]


@pytest.mark.parametrize(("make", "what"), BROKEN_ACCEPTOR)
def test_an_invalid_handshake_is_rejected(make: Callable[[], bytes], what: str) -> None:
    acceptor = Stream(Side.ACCEPTOR, SERVER)
    with pytest.raises(RemoteProtocolError, match=what):
        acceptor.receive(make())
    assert acceptor.phase is StreamPhase.CLOSED
    assert acceptor.receive(raw(CLIENT)) == []


BROKEN_FRAMES = [
    pytest.param(Side.ACCEPTOR, raw(RpcResponse(1, b"")), id="a dialler answers"),
    pytest.param(Side.ACCEPTOR, raw(RpcRequest(1, "a", b"")) * 2, id="an id twice"),
    pytest.param(Side.ACCEPTOR, raw(RpcRequest(0, "a", b"")), id="id 0"),
    pytest.param(Side.ACCEPTOR, raw(Cancel(1)), id="cancels an unknown request"),
    pytest.param(Side.ACCEPTOR, raw(CLIENT), id="Hello again"),
    pytest.param(Side.ACCEPTOR, struct.pack(">I", 2000), id="too long"),
    pytest.param(Side.ACCEPTOR, struct.pack(">I", 2) + b"\x91\x63", id="an unknown kind"),
    pytest.param(Side.ACCEPTOR, struct.pack(">I", 1) + b"\xc1", id="not MessagePack"),
    pytest.param(Side.ACCEPTOR, struct.pack(">I", 5) + b"\x94\x03\x01\xa1\x80", id="not UTF-8"),
    pytest.param(Side.ACCEPTOR, struct.pack(">I", 0), id="nothing"),
    pytest.param(Side.ACCEPTOR, struct.pack(">I", 500) + b"\x91" * 500, id="nested deeply"),
    pytest.param(Side.DIALLER, raw(RpcResponse(1, b"")), id="an answer to nothing"),
    pytest.param(Side.DIALLER, raw(RpcRequest(1, "a", b"")), id="an acceptor asks"),
    pytest.param(Side.DIALLER, raw(RpcNotice("a", b"")), id="an acceptor tells"),
]


@pytest.mark.parametrize(("side", "data"), BROKEN_FRAMES)
def test_an_invalid_frame_closes_the_connection(side: Side, data: bytes) -> None:
    dialler, acceptor = pair(ConnectionLimits(frame_bytes_max=1000, request_bytes_max=1000))
    stream = dialler if side is Side.DIALLER else acceptor
    with pytest.raises(RemoteProtocolError):
        stream.receive(data)
    assert stream.phase is StreamPhase.CLOSED
    assert stream.data_to_send() == b""


MISUSE = [
    pytest.param(lambda dialler, acceptor: acceptor.request("a", b""), id="an acceptor asks"),
    pytest.param(lambda dialler, acceptor: acceptor.notice("a", b""), id="an acceptor tells"),
    pytest.param(lambda dialler, acceptor: dialler.respond(1, b""), id="a dialler answers"),
    pytest.param(lambda dialler, acceptor: dialler.welcome(), id="a dialler welcomes"),
    pytest.param(lambda dialler, acceptor: acceptor.welcome(), id="welcome twice"),
    pytest.param(
        lambda dialler, acceptor: Stream(Side.ACCEPTOR, SERVER).welcome(), id="welcome before Hello"
    ),
    pytest.param(
        lambda dialler, acceptor: Stream(Side.DIALLER, CLIENT).request("a", b""),
        id="ask before Hello",
    ),
]


@pytest.mark.parametrize("misuse", MISUSE)
def test_misuse_raises_a_local_error(misuse: Callable[[Stream, Stream], None]) -> None:
    with pytest.raises(LocalProtocolError):
        misuse(*pair())


def test_nothing_is_sent_after_close() -> None:
    dialler, acceptor = pair()
    request = dialler.request("a", b"")
    for stream in (dialler, acceptor):
        stream.close()
        stream.ping(1)
        stream.goodbye("over")
        assert stream.data_to_send() == b""
    dialler.cancel(request)
    acceptor.respond(request, b"")
    assert dialler.data_to_send() == acceptor.data_to_send() == b""


# Arbitrary chunks and random data


bodies = st.binary(max_size=300)
steps = st.lists(
    st.one_of(
        st.tuples(st.just("request"), bodies),
        st.tuples(st.just("notice"), bodies),
        st.tuples(st.just("cancel"), st.integers(1, 20)),
        st.tuples(st.just("ping"), st.integers(0, 2**32)),
    ),
    max_size=20,
)


@given(steps, st.lists(st.integers(1, 40), min_size=1, max_size=30))
def test_frames_arrive_complete_and_in_order_for_any_chunk_size(
    script: list[tuple[str, bytes | int]], cuts: list[int]
) -> None:
    dialler, acceptor = pair()
    sent: list[AnyFrame] = []
    asked = 0
    cancelled: set[int] = set()
    for what, value in script:
        if what == "request":
            assert isinstance(value, bytes)
            asked = dialler.request("m", value)
            sent.append(RpcRequest(asked, "m", value))
        elif what == "notice":
            assert isinstance(value, bytes)
            dialler.notice("n", value)
            sent.append(RpcNotice("n", value))
        elif what == "cancel":
            assert isinstance(value, int)
            dialler.cancel(value)
            if value <= asked and value not in cancelled:
                cancelled.add(value)
                sent.append(Cancel(value))
        else:
            assert isinstance(value, int)
            dialler.ping(value)
    data = dialler.data_to_send()
    received: list[AnyFrame] = []
    place = turn = 0
    while place < len(data):
        step = cuts[turn % len(cuts)]
        received += acceptor.receive(data[place : place + step])
        place = place + step
        turn = turn + 1
    assert received == sent
    assert acceptor.requests_open == dialler.requests_open == asked - len(cancelled)


@given(st.binary(max_size=400), st.booleans())
def test_random_data_raises_no_unexpected_error(data: bytes, is_open: bool) -> None:
    acceptor = pair()[1] if is_open else Stream(Side.ACCEPTOR, SERVER)
    try:
        acceptor.receive(data if is_open else PREFACE + data)
    except RemoteProtocolError:
        assert acceptor.phase is StreamPhase.CLOSED


@given(st.binary(min_size=1, max_size=60))
def test_random_data_in_a_frame_raises_no_unexpected_error(data: bytes) -> None:
    acceptor = pair()[1]
    try:
        acceptor.receive(struct.pack(">I", len(data)) + data)
    except RemoteProtocolError:
        assert acceptor.phase is StreamPhase.CLOSED
