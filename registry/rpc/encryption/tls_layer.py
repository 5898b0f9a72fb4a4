"""TLS over memory buffers, so that one port can serve both TLS and plain connections."""

import math
import ssl
from typing import Any

from registry.errors import RemoteProtocolError
from registry.rpc.security import BOUND_KEY_PROTOCOL
from registry.values.encryption.certificate_names import covers

#: The most plain text in one record of TLS.
_RECORD_BYTES_MAX = 16 << 10


class TlsLayer:
    """One side of a TLS connection. The peer's certificate must cover `expected_name`, if set.

    A `close_notify` from the peer raises an error, unless `half_closes` is set: then it only sets
    `has_ended`.
    """

    def __init__(
        self, context: ssl.SSLContext, expected_name: str = "", *, half_closes: bool = False
    ) -> None:
        self._context = context
        self._expected_name = expected_name
        self._half_closes = half_closes
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        is_acceptor = context.protocol is ssl.PROTOCOL_TLS_SERVER
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_acceptor)
        self.is_open = self.has_ended = False
        self._has_failed = False
        self._held = b""
        #: The DNS names in the peer's verified certificate, and its expiry as a Unix time.
        self.peer_names: frozenset[str] = frozenset()
        self.expires_at = math.inf
        #: The channel binding for `key_proof`: a value unique to this TLS connection. Empty unless
        #: both sides agreed to use it.
        self.binding = b""
        self.receive(b"")  # starts the handshake on the dialling side

    def send(self, plain: bytes) -> bytes:
        """Return the bytes to write. `plain` is held back until the peer is verified.

        This method never raises, because its callers also serve other connections. The next
        `receive` raises the error instead.
        """
        if self._has_failed:
            return b""
        self._held += plain
        if self.is_open and self._held:
            rest = memoryview(self._held)
            self._held = b""
            try:
                while rest:
                    rest = rest[self._tls.write(rest) :]
            except ssl.SSLError:  # the peer has sent only a part of a handshake message
                self._has_failed = True
        return self._outgoing.read()

    def receive(self, data: bytes) -> bytes:
        """Decrypt `data`, and return any complete plain text. Raises `RemoteProtocolError`."""
        if self._has_failed:
            raise RemoteProtocolError("TLS failed: a record could not be written")
        self._incoming.write(data)
        parts = []
        try:
            if not self.is_open:
                self._tls.do_handshake()
                self._open()
            while self._incoming.pending or self._tls.pending():
                if not (part := self._tls.read(_RECORD_BYTES_MAX)):
                    if not self._half_closes:
                        raise ssl.SSLZeroReturnError
                    self.has_ended = True
                    break
                parts.append(part)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self.is_open = False
            raise RemoteProtocolError(f"TLS failed: {_reason(error)}") from error
        return b"".join(parts)

    def outdated_error(self, current: ssl.SSLContext | None, now: float) -> str | None:
        """Return why the peer must authenticate again, or None.

        `current` is the context for new connections, and `now` a Unix time.
        """
        if now > self.expires_at:
            return "the certificate has expired"
        before = self._context
        if current is not before and not _authorities(before) <= _authorities(current):
            return "a certificate authority was removed"
        return None

    def _open(self) -> None:
        certificate: Any = self._tls.getpeercert()
        if certificate:
            names = certificate.get("subjectAltName", ())
            self.peer_names = frozenset(name.lower() for kind, name in names if kind == "DNS")
            self.expires_at = ssl.cert_time_to_seconds(certificate["notAfter"])
        if self._expected_name and not covers(self.peer_names, self._expected_name):
            raise RemoteProtocolError(f"its certificate is not for {self._expected_name}")
        # Bind to "tls-unique", a keyed hash of the handshake, since Python lacks the exporter of
        # RFC 9266. Require TLS 1.3: in older versions the value has 96 bits, and an attacker can
        # make it equal on two connections (RFC 7627; Bhargavan and Leurent, "Transcript Collision
        # Attacks").
        is_agreed = self._tls.selected_alpn_protocol() == BOUND_KEY_PROTOCOL
        if is_agreed and self._tls.version() == "TLSv1.3":
            self.binding = self._tls.get_channel_binding("tls-unique") or b""
        self.is_open = True


def _authorities(context: ssl.SSLContext | None) -> set[bytes]:
    return set(context.get_ca_certs(binary_form=True)) if context else set()


def _reason(error: ssl.SSLError) -> str:
    text = getattr(error, "verify_message", "") or getattr(error, "reason", "")
    if text == "certificate has expired":
        return "its certificate has expired, or the CA's has"
    if text and text.endswith("ALERT_CERTIFICATE_EXPIRED"):
        return "it says that the caller's certificate has expired, or the CA's has"
    return (text or "the peer ended it").lower().replace("_", " ")
