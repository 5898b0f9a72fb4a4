"""TLS for HTTPS: uses reloaded certificates, and tells clients why a handshake failed."""

import ssl
from typing import Any, override


class _AlertingConnection(ssl.SSLObject):
    """Delays the error of a handshake, so that the client learns its reason.

    After an error, asyncio and uvloop close the socket without sending the alert. So this class
    pretends that the handshake needs more data, which makes them send the alert. The client then
    closes the connection, or the handshake times out. Closing earlier would reset a client that is
    still sending its request.
    """

    incoming: ssl.MemoryBIO
    outgoing: ssl.MemoryBIO
    _has_failed = False

    @override
    def do_handshake(self) -> None:
        if not self._has_failed:
            try:
                return super().do_handshake()
            except ssl.SSLWantReadError:
                raise
            except ssl.SSLError:
                if not self.outgoing.pending:
                    raise
                self._has_failed = True
        self.incoming.read()  # discarded, so that a rejected client cannot fill the memory
        raise ssl.SSLWantReadError


class HttpsContext(ssl.SSLContext):
    """A listener's TLS context. It delegates to the context `current`, which a reload replaces."""

    current: ssl.SSLContext

    @override
    def wrap_bio(
        self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *args: Any, **options: Any
    ) -> ssl.SSLObject:
        self.current.sslobject_class = _AlertingConnection
        connection = self.current.wrap_bio(incoming, outgoing, *args, **options)
        assert isinstance(connection, _AlertingConnection)
        connection.incoming = incoming
        connection.outgoing = outgoing
        return connection
