"""The yamux core: frames in, events and frames out."""

import random
from collections.abc import Iterator

import pytest
from registry_consul_move.bridge import yamux
from registry_consul_move.bridge.yamux import (
    ACK,
    DATA,
    FIN,
    GO_AWAY,
    HEAD,
    PING,
    RST,
    SYN,
    WINDOW_BYTES,
    WINDOW_UPDATE,
    End,
    Yamux,
)

from registry.errors import RemoteProtocolError

Frame = tuple[int, int, int, int | bytes]


def frame(kind: int, flags: int, stream: int, content: int | bytes = 0) -> bytes:
    if isinstance(content, bytes):
        return HEAD.pack(0, kind, flags, stream, len(content)) + content
    return HEAD.pack(0, kind, flags, stream, content)


def sent(side: Yamux) -> Iterator[Frame]:
    while data := side.data_to_send():
        while data:
            _, kind, flags, stream, n = HEAD.unpack_from(data)
            end = HEAD.size + (n if kind == DATA else 0)
            yield kind, flags, stream, data[HEAD.size : end] if kind == DATA else n
            data = data[end:]


def sent_bytes(side: Yamux) -> bytes:
    return b"".join(content for *_, content in sent(side) if isinstance(content, bytes))


def opened(*streams: int) -> Yamux:
    side = Yamux()
    assert not list(side.receive(b"".join(frame(WINDOW_UPDATE, SYN, each) for each in streams)))
    assert list(sent(side)) == [(WINDOW_UPDATE, ACK, each, 0) for each in streams]
    return side


@pytest.mark.parametrize("step", [1, 5, 13, 1000])
def test_frames_may_arrive_in_any_parts(step: int) -> None:
    data = frame(DATA, SYN, 3, b"one") + frame(PING, SYN, 0, 77) + frame(DATA, FIN, 3, b"two")
    side = Yamux()
    *parts, last = [e for at in range(0, len(data), step) for e in side.receive(data[at:][:step])]
    assert b"".join(each.content for each in parts) == b"onetwo"
    assert last == (3, End.CLOSED)
    assert list(sent(side)) == [(WINDOW_UPDATE, ACK, 3, 0), (PING, ACK, 0, 77)]


def test_a_slow_reader_gets_only_its_window_and_delays_no_other_stream() -> None:
    side = opened(1, 3)
    large = random.Random(1).randbytes(3 * WINDOW_BYTES)
    side.send(1, large)
    side.send(3, b"small")
    frames = list(sent(side))
    assert frames[1] == (DATA, 0, 3, b"small")
    assert b"".join(part for _, _, stream, part in frames if stream == 1) == large[:WINDOW_BYTES]
    assert side.unsent_bytes == 2 * WINDOW_BYTES

    list(side.receive(frame(WINDOW_UPDATE, 0, 1, 10)))
    assert sent_bytes(side) == large[WINDOW_BYTES:][:10]
    list(side.receive(frame(WINDOW_UPDATE, 0, 1, len(large))))
    assert sent_bytes(side) == large[WINDOW_BYTES + 10 :]
    assert side.unsent_bytes == 0


def test_the_window_grows_only_by_what_was_consumed() -> None:
    side = opened(1)
    list(side.receive(frame(DATA, 0, 1, bytes(200_000))))
    assert not list(sent(side))
    side.allow_more(1)
    assert list(sent(side)) == [(WINDOW_UPDATE, 0, 1, 200_000)]
    list(side.receive(frame(DATA, 0, 1, bytes(WINDOW_BYTES))))
    with pytest.raises(RemoteProtocolError, match="more than the window"):
        list(side.receive(frame(DATA, 0, 1, b"x")))


def test_a_half_closed_stream_gets_its_bytes_and_is_then_forgotten() -> None:
    side = opened(1)
    assert list(side.receive(frame(WINDOW_UPDATE, FIN, 1))) == [(1, End.CLOSED)]
    side.send(1, b"reply")
    side.close(1)
    assert list(sent(side)) == [(DATA, 0, 1, b"reply"), (WINDOW_UPDATE, FIN, 1, 0)]
    assert side.held_bytes == 0


def test_a_reset_frees_the_unsent_bytes() -> None:
    side = opened(1)
    side.send(1, b"reply")
    assert list(side.receive(frame(WINDOW_UPDATE, RST, 1))) == [(1, End.RESET)]
    assert (side.unsent_bytes, side.held_bytes, list(sent(side))) == (0, 0, [])


def test_the_rest_of_a_reset_stream_is_skipped() -> None:
    """Otherwise bytes within a value could pass as the next request."""
    side = opened(1, 3)
    events = side.receive(b"".join(frame(DATA, 0, each, b"x") for each in (1, 1, 3)))
    assert next(events) == (1, b"x")
    side.reset(1)
    assert list(events) == [(3, b"x")]
    assert list(sent(side)) == [(WINDOW_UPDATE, RST, 1, 0)]


def test_new_streams_are_refused_beyond_the_limit_and_after_go_away(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(yamux, "STREAMS_MAX", 2)
    full = opened(1, 3)
    leaving = opened(1)
    leaving.go_away()
    assert list(sent(leaving)) == [(GO_AWAY, 0, 0, 0)]
    for side in (full, leaving):
        events = side.receive(frame(DATA, SYN, 5, b"new") + frame(DATA, 0, 1, b"old"))
        assert list(events) == [(1, b"old")]
        assert list(sent(side)) == [(WINDOW_UPDATE, RST, 5, 0)]


@pytest.mark.parametrize(
    ("data", "error"),
    [
        pytest.param(HEAD.pack(1, DATA, 0, 1, 0), "invalid yamux frame", id="version"),
        pytest.param(frame(4, 0, 1), "invalid yamux frame", id="kind"),
        pytest.param(frame(DATA, SYN, 2), "wrong id", id="an id of the server"),
        pytest.param(frame(DATA, SYN, 1), "wrong id", id="an id in use"),
        pytest.param(frame(DATA, 0, 9, 2**32 - 1), "window", id="4 GiB for no stream"),
        pytest.param(frame(DATA, FIN, 1) + frame(DATA, 0, 1, b"x"), "closed", id="data after FIN"),
        pytest.param(frame(PING, SYN, 0) * 70_000, "does not read", id="unread pongs"),
    ],
)
def test_hostile_frames_end_the_connection(data: bytes, error: str) -> None:
    with pytest.raises(RemoteProtocolError, match=error):
        list(opened(1).receive(data))


def test_random_frames_leave_no_memory_behind() -> None:
    for seed in range(60):
        rng = random.Random(seed)
        side = opened(1, 3, 5)
        try:
            for _ in range(30):
                stream, flags = rng.choice((1, 3, 5)), rng.choice((0, 0, 0, ACK, FIN, RST, SYN))
                list(side.receive(frame(rng.randrange(4), flags, stream)))
                side.send(stream, bytes(rng.choice((1, 300_000))))
                rng.choice((side.close, side.allow_more, side.reset))(rng.choice((1, 3, 5, 7, 9)))
                side.data_to_send()
        except RemoteProtocolError:
            continue
        for stream in (1, 3, 5):
            side.reset(stream)
        assert not sent_bytes(side), seed
        assert (side.unsent_bytes, side.held_bytes) == (0, 0), seed
