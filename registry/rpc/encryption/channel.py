"""Chooses the layers of a connection, and passes bytes through them.

The dialler chooses. The acceptor recognises each layer by its first byte, and ends the connection
if a required layer is missing. So no byte of an unauthenticated caller reaches the frame decoder.
"""

import ssl
from collections.abc import Iterator, Sequence
from typing import override

from registry.errors import RemoteProtocolError
from registry.rpc.caller import RemoteClient
from registry.rpc.encryption.key_layer import MARK, KeyLayer
from registry.rpc.encryption.key_proof import PROOF_MARK, KeyProof
from registry.rpc.encryption.tls_layer import TlsLayer
from registry.rpc.security import AuthorityPending, RpcSecurity, TlsPurpose
from registry.rpc.stream import Hello, Side
from registry.values.encryption.certificate_names import covers, server_name

_PURPOSES = {purpose.value: purpose for purpose in TlsPurpose}


class Channel:
    """The encryption layers of one connection: TLS, the gossip key, both or neither."""

    def __init__(self, tls: TlsLayer | None = None) -> None:
        self._tls = tls
        self._keyed: KeyLayer | KeyProof | None = None

    def send(self, data: bytes) -> bytes:
        """Return the bytes to write for `data`, including those of the handshakes."""
        if self._keyed is not None:
            data = self._keyed.send(data)
        return data if self._tls is None else self._tls.send(data)


class DiallingChannel(Channel):
    """The encryption layers of an outgoing connection. `prefix` is sent first, unencrypted.

    If `keys` is not empty, both sides must prove that they have `keys[0]`. That key also encrypts,
    unless TLS 1.3 has verified both sides.
    """

    def __init__(self, tls: TlsLayer | None, keys: Sequence[bytes], prefix: bytes) -> None:
        super().__init__(tls)
        self._keys = keys
        self._prefix = prefix
        self.has_gossip_key = bool(keys)
        self.is_encrypted = tls is not None or self.has_gossip_key
        self._held = b""  # data to send once the TLS handshake is done

    @override
    def send(self, data: bytes) -> bytes:
        data = self._held + data
        self._held = b""
        if self._keys and self._keyed is None:
            if self._tls is None:  # only now: a key pair costs more than a refused connection
                self._keyed = KeyLayer(Side.DIALLER, self._keys)
            else:
                data, self._held = b"", data
        prefix, self._prefix = self._prefix, b""
        return prefix + super().send(data)

    def receive(self, data: bytes) -> bytes:
        """Decrypt `data`, and return any complete plain text. Raises `RemoteProtocolError`."""
        if (tls := self._tls) is not None:
            data = tls.receive(data)
            if self._keys and self._keyed is None and tls.is_open:
                self._keyed = (
                    KeyProof(Side.DIALLER, self._keys, tls.binding)
                    if tls.binding
                    else KeyLayer(Side.DIALLER, self._keys)
                )
        return data if self._keyed is None else self._keyed.receive(data)


def dialling_channels(security: RpcSecurity, datacenter: str) -> Iterator[DiallingChannel]:
    """Yield the channels to try for a server of `datacenter`, the best one first.

    There are several channels only while TLS or the gossip key is configured but still optional.
    """
    rules = security.rules
    keys = security.lan_keys() if datacenter == rules.datacenter else security.wan_keys()
    name = server_name(datacenter, rules.domain) if rules.verifies_server_name else ""
    prefix = b"" if rules.purpose is TlsPurpose.CONFIGURED else bytes([rules.purpose.value])
    for with_tls in _choices(rules.dialling is not None, rules.dials_only_tls):
        for with_key in _choices(bool(keys), rules.dials_only_with_key):
            tls = TlsLayer(rules.dialling, name) if with_tls and rules.dialling else None
            yield DiallingChannel(tls, keys if with_key else (), prefix if tls else b"")


def _choices(is_available: bool, is_required: bool) -> Iterator[bool]:
    if is_available:
        yield True
    if not is_required:
        yield False


class AcceptingChannel(Channel):
    """The encryption layers of an incoming connection, detected from its first bytes."""

    def __init__(self, security: RpcSecurity) -> None:
        super().__init__()
        self._security = security
        self._knows_tls = self._knows_key = False
        #: The kind of certificate that the caller uses; None without TLS.
        self._purpose: TlsPurpose | None = None

    def caller(self, hello: Hello, host: str) -> RemoteClient:
        """Return the caller that has said `hello`, with what its handshakes have proved."""
        rules = self._security.rules
        is_client = self._purpose in (TlsPurpose.APPLYING, TlsPurpose.ISSUED)
        names = () if self._tls is None or is_client else self._tls.peer_names
        # Calls relayed from another datacenter have no server id, so they never count as a
        # server's.
        is_server = bool(hello.server_id) and covers(
            names, server_name(rules.datacenter, rules.domain)
        )
        return RemoteClient(
            hello,
            host,
            has_server_certificate=is_server,
            may_be_server=is_server or not (is_client or rules.tells_servers),
            has_gossip_key=self._keyed is not None,
            is_applicant=self._purpose is TlsPurpose.APPLYING,
        )

    @override
    def send(self, data: bytes) -> bytes:
        # Send nothing before the caller has authenticated, not even the Goodbye of a stopping
        # server.
        return super().send(data if self._knows_key else b"")

    def receive(self, data: bytes) -> bytes:
        """Decrypt `data`, and return any complete plain text. Raises `RemoteProtocolError`."""
        if data and not self._knows_tls:
            data = self._choose_tls(data)
            self._knows_tls = True
        if self._tls is not None:
            data = self._tls.receive(data)
        if data and not self._knows_key:
            data = self._choose_key(data)
            self._knows_key = True
        return data if self._keyed is None else self._keyed.receive(data)

    def outdated_error(self, now: float) -> str | None:
        """Return why the caller must authenticate again, or None. `now` is a Unix time."""
        if self._keyed is None and self._security.rules.accepts_only_with_key:
            return "the gossip key is required now"
        if self._keyed is not None and self._keyed.key not in self._keys():
            return "the gossip key was removed"
        return None if self._tls is None else self._tls.outdated_error(self._context(), now)

    def _choose_tls(self, data: bytes) -> bytes:
        self._purpose = _PURPOSES.get(data[0])
        if self._purpose is None:
            if self._security.rules.accepts_only_tls:
                raise RemoteProtocolError("it does not use TLS, which verify_incoming requires")
            return data
        is_configured = self._purpose is TlsPurpose.CONFIGURED
        if (context := self._context()) is None:
            if self._purpose is TlsPurpose.ISSUED and self._security.accepting_issued:
                raise AuthorityPending("this server has no authority for auto_encrypt yet")
            missing = "cert_file" if is_configured else "authority for auto_encrypt"
            raise RemoteProtocolError(f"it uses TLS, and this server has no {missing}")
        self._tls = TlsLayer(context)
        return data if is_configured else data[1:]

    def _choose_key(self, data: bytes) -> bytes:
        if data.startswith(PROOF_MARK) and self._tls is not None and self._tls.binding:
            self._keyed = KeyProof(Side.ACCEPTOR, self._keys(), self._tls.binding)
        elif data.startswith(MARK):
            self._keyed = KeyLayer(Side.ACCEPTOR, self._keys())
        elif self._security.rules.accepts_only_with_key:
            raise RemoteProtocolError(
                "it does not prove the gossip key; set encrypt_verify_incoming = false until all"
                " agents have one"
            )
        return data if self._keyed is None else data[1:]

    def _context(self) -> ssl.SSLContext | None:
        if self._purpose is TlsPurpose.ISSUED:
            issued = self._security.accepting_issued
            return issued() if issued else None
        rules = self._security.rules
        is_applying = self._purpose is TlsPurpose.APPLYING
        return rules.accepting_applicants if is_applying else rules.accepting

    def _keys(self) -> tuple[bytes, ...]:
        return (*self._security.lan_keys(), *self._security.wan_keys())
