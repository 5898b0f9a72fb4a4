"""The TLS and gossip key settings of an agent's RPC. `registry.rpc.encryption` applies them."""

import asyncio
import enum
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import msgspec

from registry.errors import RemoteProtocolError

#: The ALPN name (RFC 7301) by which both sides agree that TLS alone encrypts, and the gossip key
#: only authenticates. An acceptor offers it only if it verifies the caller's certificate.
BOUND_KEY_PROTOCOL = "registry-bound-key"


class AuthorityPending(RemoteProtocolError):
    """A server that issues certificates cannot verify one yet, which needs no operator.

    The authority is part of the replicated state, so it reaches a follower a moment after the
    first certificate was issued. If the cluster has lost the authority, the refused caller asks for
    a new certificate.
    """


class TlsPurpose(enum.Enum):
    """The certificate that a dialler shows. The value is the first byte of the connection."""

    CONFIGURED = 0x16  # the certificate in `cert_file`, if any; 0x16 is TLS's own first byte
    ISSUED = 0x82  # a certificate that the servers have issued (`auto_encrypt`)
    APPLYING = 0x83  # no certificate: the dialler wants to request one


class SecurityRules(msgspec.Struct, frozen=True, kw_only=True):
    """The security settings that come from the configuration. A reload replaces them."""

    datacenter: str = ""
    domain: str = ""
    #: Outgoing connections come from this IP, which firewalls expect; "": the system chooses.
    bind_ip: str = ""

    #: The TLS context for outgoing connections, or None for no TLS.
    dialling: ssl.SSLContext | None = None
    purpose: TlsPurpose = TlsPurpose.CONFIGURED
    awaits_certificate: bool = False  # the servers have not issued our first certificate yet
    dials_only_tls: bool = False
    verifies_server_name: bool = False

    #: The TLS context for incoming connections, or None for no TLS.
    accepting: ssl.SSLContext | None = None
    accepts_only_tls: bool = False
    #: Whether only a caller with a server's certificate may act as a server.
    tells_servers: bool = False
    #: The TLS context for callers that request a certificate. With None they are refused.
    accepting_applicants: ssl.SSLContext | None = None

    has_gossip_key: bool = False
    dials_only_with_key: bool = False
    accepts_only_with_key: bool = False

    @property
    def protects_dialling(self) -> bool:
        return self.has_gossip_key or self.dials_only_tls or self.dialling is not None

    @property
    def authenticates_acceptors(self) -> bool:
        """Whether each peer that we dial must have the gossip key or a trusted certificate."""
        return self.dials_only_with_key or (self.dials_only_tls and self.dialling is not None)

    @property
    def protects_accepting(self) -> bool:
        return self.has_gossip_key or self.accepts_only_tls or self.accepting is not None


@dataclass(eq=False)
class RpcSecurity:
    """An agent's current security settings and keys, shared by its listener and its RPC pools."""

    rules: SecurityRules
    #: These return the current keys of the LAN and WAN gossip pools, the primary key first.
    lan_keys: Callable[[], Sequence[bytes]]
    wan_keys: Callable[[], Sequence[bytes]]
    #: Set when the pools have read their keyrings.
    keys_loaded: asyncio.Event
    #: Returns the TLS context for callers with an `auto_encrypt` certificate, or None to refuse
    #: them. Set only on a server that issues certificates.
    accepting_issued: Callable[[], ssl.SSLContext | None] | None = None
    #: Returns the TLS context for callers of a foreign protocol, or None to refuse them. The
    #: context also trusts `auto_encrypt` certificates, and the authorities in the argument (PEM
    #: text).
    accepting_foreign: Callable[[str], ssl.SSLContext | None] | None = None
    #: Set when a handshake with a server fails.
    rejected: asyncio.Event = field(default_factory=asyncio.Event)

    @classmethod
    def unprotected(cls) -> RpcSecurity:
        return cls(SecurityRules(), lan_keys=tuple, wan_keys=tuple, keys_loaded=asyncio.Event())

    async def wait_for_keys(self) -> None:
        if self.rules.has_gossip_key:
            await self.keys_loaded.wait()
