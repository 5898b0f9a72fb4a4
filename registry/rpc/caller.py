"""The client of an accepted connection, and how it has authenticated."""

from collections.abc import Callable

import msgspec

from registry.errors import Rejected
from registry.rpc.stream import Hello

NOT_A_SERVER = "this needs the certificate of a server of this datacenter"


class RemoteClient(msgspec.Struct, eq=False):
    """The client of one connection. `hello` is what it says about itself."""

    hello: Hello
    address: str
    #: Whether the caller was verified to be the server that `hello` names.
    is_identified: bool = False
    #: Whether it proved with a certificate that it is a server of this datacenter. A call that a
    #: server relays from another datacenter never has this proof.
    has_server_certificate: bool = False
    #: Whether the caller may act as a server. False if it lacks a server certificate that this port
    #: requires, or uses `auto_encrypt`.
    may_be_server: bool = True
    #: Whether the caller proved that it has the gossip key. The connection is then encrypted.
    has_gossip_key: bool = False
    #: Whether the caller has no certificate yet, and may only request one (`auto_encrypt`).
    is_applicant: bool = False
    #: Called when the connection ends, to free what is kept for this caller.
    on_end: list[Callable[[], None]] = msgspec.field(default_factory=list)

    def validate_server(self) -> None:
        """Raise `Rejected` if the caller's certificate shows that it is not a server."""
        if not self.may_be_server:
            raise Rejected(NOT_A_SERVER)
