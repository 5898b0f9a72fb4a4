"""With TLS and the gossip key, a connection is encrypted once, and both sides prove the key."""

import ssl
from base64 import b64encode
from typing import Any

import pytest

from registry.errors import RemoteProtocolError
from registry.rpc.encryption.channel import AcceptingChannel, DiallingChannel, dialling_channels
from registry.rpc.encryption.key_layer import KeyLayer
from registry.rpc.encryption.key_proof import PROOF_MARK, KeyProof
from registry.rpc.encryption.tls_layer import TlsLayer
from registry.rpc.security import RpcSecurity
from registry.rpc.stream import Hello, Side
from support.access.authorities import ENCRYPT, KEY, OTHER_KEY, VERIFY, FileAuthority
from support.access.secure_agents import security_of

#: Enough for the handshakes of TLS and of the key, also through a host in the middle.
ROUND_TRIPS = range(6)


@pytest.fixture
def keys(authority: FileAuthority) -> dict[str, Any]:
    return authority.issue() | VERIFY | ENCRYPT | {"server": True}


def dialler_of(security: RpcSecurity) -> DiallingChannel:
    return next(dialling_channels(security, "dc1"))


def exchange(dialler: Any, acceptor: Any, text: bytes = b"call") -> bytes:
    """Send `text` to an acceptor that repeats it. Returns what the dialler receives."""
    received = b""
    for _ in ROUND_TRIPS:
        echo = acceptor.receive(dialler.send(text))
        text = b""
        received += dialler.receive(acceptor.send(echo))
    return received


@pytest.mark.parametrize(
    ("case", "layer"),
    [
        ("both verified", KeyProof),
        ("caller not verified", KeyLayer),
        ("older dialler", KeyLayer),
        ("older acceptor", KeyLayer),
        ("TLS 1.2", KeyLayer),
    ],
)
def test_the_key_encrypts_unless_tls_is_enough(
    case: str, layer: type, keys: dict[str, Any]
) -> None:
    ours = security_of(keys)
    theirs = security_of(keys | {"verify_incoming": case != "caller not verified"})
    assert ours.rules.dialling is not None
    assert theirs.rules.accepting is not None
    if case == "older dialler":
        ours.rules.dialling.set_alpn_protocols([])
    elif case == "older acceptor":
        theirs.rules.accepting.set_alpn_protocols([])
    elif case == "TLS 1.2":
        ours.rules.dialling.maximum_version = ssl.TLSVersion.TLSv1_2
    theirs.lan_keys = lambda: [OTHER_KEY, KEY]
    dialler = dialler_of(ours)
    acceptor = AcceptingChannel(theirs)
    assert exchange(dialler, acceptor) == b"call"
    assert type(dialler._keyed) is type(acceptor._keyed) is layer
    assert dialler.has_gossip_key
    assert acceptor.caller(Hello("dc1", "node"), "10.0.0.1").has_gossip_key


def test_a_certificate_does_not_replace_the_key(keys: dict[str, Any]) -> None:
    for key, error in (("", "does not prove"), (b64encode(OTHER_KEY).decode(), "not in the keyr")):
        dialler = dialler_of(security_of(keys | {"encrypt": key}))
        with pytest.raises(RemoteProtocolError, match=error):
            exchange(dialler, AcceptingChannel(security_of(keys)))


class Middle:
    """An acceptor with valid certificates that passes all plain text on to another one."""

    def __init__(self, security: RpcSecurity, acceptor: AcceptingChannel) -> None:
        assert security.rules.accepting is not None
        assert security.rules.dialling is not None
        self._front = TlsLayer(security.rules.accepting)
        self._back = TlsLayer(security.rules.dialling)
        self._acceptor = acceptor
        self.seen = b""

    def receive(self, data: bytes) -> bytes:
        self.seen += (plain := self._front.receive(data))
        return self._acceptor.receive(self._back.send(plain))

    def send(self, data: bytes) -> bytes:
        return self._front.send(self._back.receive(self._acceptor.send(data)))


def test_a_certificate_is_not_enough_to_relay_the_proof_of_the_key(keys: dict[str, Any]) -> None:
    security = security_of(keys)
    stolen = security_of(keys | {"encrypt": ""})
    middle = Middle(stolen, AcceptingChannel(security))
    with pytest.raises(RemoteProtocolError, match="not in the keyring"):
        exchange(dialler_of(security), middle, b"a secret token")
    assert (middle.seen[:1], len(middle.seen)) == (PROOF_MARK, 33)

    # If it poses as an older agent, it can only pass on what the key has encrypted.
    assert stolen.rules.accepting is not None
    stolen.rules.accepting.set_alpn_protocols([])
    middle = Middle(stolen, AcceptingChannel(security))
    assert exchange(dialler_of(security), middle, b"a secret token") == b"a secret token"
    assert b"secret" not in middle.seen


def test_a_proof_cannot_be_sent_back(keys: dict[str, Any]) -> None:
    security = security_of(keys)
    assert security.rules.accepting is not None
    dialler = dialler_of(security)
    mirror = TlsLayer(security.rules.accepting)
    mirror.receive(dialler.send(b"a secret token"))
    dialler.receive(mirror.send(b""))
    proof = mirror.receive(dialler.send(b"")).removeprefix(PROOF_MARK)
    with pytest.raises(RemoteProtocolError, match="does not have the gossip key"):
        dialler.receive(mirror.send(proof))


def test_a_proof_counts_only_inside_tls() -> None:
    opening = KeyProof(Side.DIALLER, [KEY], b"any binding").send(b"")
    with pytest.raises(RemoteProtocolError, match="does not prove the gossip key"):
        AcceptingChannel(security_of(ENCRYPT | {"server": True})).receive(opening)


def test_a_proof_arrives_in_any_pieces() -> None:
    dialler, acceptor = (KeyProof(side, [KEY], b"binding") for side in Side)
    opening = dialler.send(b"call").removeprefix(PROOF_MARK)
    assert [acceptor.receive(bytes([byte])) for byte in opening] == [b""] * 32
    assert dialler.receive(acceptor.send(b"goodbye")) == b"goodbye"
    assert acceptor.receive(dialler.send(b"")) == b"call"
