"""`auto_encrypt.allow_tls`: a server issues certificates to client agents, and accepts them.

These certificates are signed by an authority of their own, which only a separate TLS context
trusts. So whatever names they contain, they cannot pass as a server's certificate or open the HTTPS
API.
"""

import logging
import ssl
from datetime import timedelta

from registry.calls.credentials import AuthorityCall, CertificateCall, IssuedCertificate
from registry.config.tls import accepting_context
from registry.config.values import AgentConfig
from registry.errors import ConfigError, Rejected, Unavailable
from registry.runtime.certificates import new_authority, new_certificate, new_key
from registry.server.host import CallTable, ReplicatedState
from registry.state.authority import AgentAuthority, CreateAuthority, stored_authority
from registry.state.base import ReadOptions
from registry.storage.store import Reader
from registry.values.encryption.certificate_names import client_name_error

logger = logging.getLogger("registry.agent")

#: Lifetime of an issued certificate. An agent whose token is deleted can connect until its
#: certificate expires.
LIFETIME = timedelta(hours=72)
AUTHORITY_LIFETIME = timedelta(days=100 * 365)

NAMES_MAX = 64


class CertificateIssuer:
    """Answers the calls for certificates, and provides the TLS context that accepts them."""

    def __init__(self, reader: Reader, config: AgentConfig) -> None:
        self._reader = reader
        self.configure(config)

    def calls(self) -> CallTable:
        return {CertificateCall: self._issue, AuthorityCall: _authority_certificate}

    def configure(self, config: AgentConfig) -> None:
        """Use the server's current certificate files for new connections."""
        self._config = config
        self._contexts: dict[str, ssl.SSLContext] = {}

    def context(self) -> ssl.SSLContext | None:
        """Return the context that accepts issued certificates, or None if none was issued yet."""
        # Read each time, because a restored snapshot may bring another authority.
        if (authority := stored_authority(self._reader)) is None:
            return None
        trusted = authority.certificate
        if trusted not in self._contexts:
            try:
                context = accepting_context(
                    self._config, "internal_rpc", verifies=True, authority=trusted
                )
            except (ConfigError, ssl.SSLError, TypeError, ValueError) as error:
                logger.error("issued certificates cannot be verified: error=%s", error)
                return None
            self._contexts = {trusted: context}
        return self._contexts[trusted]

    async def _issue(self, state: ReplicatedState, call: CertificateCall) -> IssuedCertificate:
        self._validate(call)
        authority = await _authority(state)
        certificate = new_certificate(
            authority.certificate,
            authority.key,
            call.public_key,
            name=f"agent {call.node}",  # with the space, no program takes it for a host name
            lifetime=LIFETIME,
            dns_names=["localhost", *call.dns_names],
            addresses=["127.0.0.1", "::1", *call.addresses],
        )
        logger.info("issued a certificate: node=%.200r", call.node)
        return IssuedCertificate(certificate, authority.certificate, LIFETIME.total_seconds())

    def _validate(self, call: CertificateCall) -> None:
        if not call.node or len(call.dns_names) + len(call.addresses) > NAMES_MAX:
            raise Rejected(f"a certificate needs a node, and has at most {NAMES_MAX} names")
        for name in call.dns_names:
            if error := client_name_error(name, self._config.domain):
                raise Rejected(error)


async def _authority_certificate(state: ReplicatedState, call: AuthorityCall) -> str:
    return (await _authority(state)).certificate


async def _authority(state: ReplicatedState) -> AgentAuthority:
    """Return the `auto_encrypt` CA, creating it on first use. Raises `NotLeader`."""
    await state.read_barrier(ReadOptions())
    if stored_authority(state.machine.reader) is None:
        key = new_key()
        certificate = new_authority(key, "Registry Auto Encrypt CA", AUTHORITY_LIFETIME)
        new = AgentAuthority(certificate=certificate, key=key)
        await state.propose(CreateAuthority(authority=new))
    if (authority := stored_authority(state.machine.reader)) is None:
        raise Unavailable("the certificate authority could not be stored; retry later")
    return authority
