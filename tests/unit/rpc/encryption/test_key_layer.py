"""The handshake and the records of the gossip key, with an attacker between both sides."""

from collections.abc import Callable

import pytest

from registry.errors import RemoteProtocolError
from registry.rpc.encryption.key_layer import RECORD_BYTES_MAX, KeyLayer
from registry.rpc.stream import Side
from support.access.authorities import KEY, OTHER_KEY


def opened() -> tuple[KeyLayer, KeyLayer, bytes]:
    """Return the dialler, the acceptor and the dialler's opening."""
    dialler = KeyLayer(Side.DIALLER, [KEY])
    acceptor = KeyLayer(Side.ACCEPTOR, [OTHER_KEY, KEY])
    opening = dialler.send(b"")[1:]
    for byte in opening:
        acceptor.receive(bytes([byte]))
    dialler.receive(acceptor.send(b""))
    return dialler, acceptor, opening


@pytest.mark.parametrize("size", [20, RECORD_BYTES_MAX, 3 * RECORD_BYTES_MAX + 1])
def test_text_arrives_in_any_pieces(size: int) -> None:
    dialler, acceptor, _ = opened()
    for sender, receiver in ((dialler, acceptor), (acceptor, dialler)):
        wire = sender.send(b"x" * size)
        assert b"x" * 20 not in wire
        pieces = (wire[:2], wire[2:-1], wire[-1:])
        assert b"".join(map(receiver.receive, pieces)) == b"x" * size


@pytest.mark.parametrize(
    "attack",
    [
        pytest.param(lambda first, second: first + first, id="repeated"),
        pytest.param(lambda first, second: second, id="dropped"),
        pytest.param(lambda first, second: first[:-1] + bytes([first[-1] ^ 1]), id="changed"),
        pytest.param(lambda first, second: b"\xff" * 4, id="too long"),
        pytest.param(lambda first, second: bytes(4), id="empty"),
    ],
)
def test_a_forged_record_is_rejected(attack: Callable[[bytes, bytes], bytes]) -> None:
    dialler, acceptor, _ = opened()
    with pytest.raises(RemoteProtocolError):
        acceptor.receive(attack(dialler.send(b"1"), dialler.send(b"2")))


def test_a_recorded_connection_cannot_be_replayed_or_reflected() -> None:
    dialler, _, opening = opened()
    record = dialler.send(b"delete")
    with pytest.raises(RemoteProtocolError, match="replayed"):
        KeyLayer(Side.ACCEPTOR, [KEY]).receive(opening + record)
    with pytest.raises(RemoteProtocolError, match="replayed"):
        dialler.receive(record)


def test_an_acceptor_without_the_key_gets_no_record() -> None:
    dialler = KeyLayer(Side.DIALLER, [KEY])
    opening = dialler.send(b"token")
    with pytest.raises(RemoteProtocolError, match="does not have the gossip key"):
        dialler.receive(opening[1:])
    assert (len(opening), dialler.send(b"")) == (65, b"")
