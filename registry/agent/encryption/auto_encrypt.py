"""`auto_encrypt.tls`: a client agent fetches its certificate from the servers, and renews it.

It asks at each start, after about two thirds of the lifetime, and when a server rejects the
certificate. The private key is made here and never leaves the data directory.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec

from registry.agent.client_backend import ClientBackend
from registry.agent.facade import AgentFacade
from registry.calls.base import validate_receiver, with_token
from registry.calls.credentials import CertificateCall, IssuedCertificate
from registry.config.encryption import is_ip_address
from registry.config.tls import issued_file
from registry.errors import PermissionDenied, RegistryError, Unavailable
from registry.rpc.connection import HandshakeFailed, dial
from registry.rpc.failure_streak import FailureStreak
from registry.rpc.security import RpcSecurity, TlsPurpose
from registry.rpc.stream import Hello
from registry.runtime.backoff import Backoff
from registry.runtime.certificates import new_key, public_key
from registry.runtime.private_files import make_private_directory, replace_private_file

logger = logging.getLogger("registry.agent")

#: The part of the lifetime after which the agent renews; random, to spread the agents' requests.
RENEW_AFTER = (0.6, 0.7)

#: The pause between two certificate requests. It doubles if requests come in quick succession.
BACKOFF = Backoff(0.25, 15.0)
ANSWER_S = 30.0


@dataclass(eq=False)
class AutoEncryptClient:
    """Keeps the certificate of one agent valid."""

    agent: AgentFacade
    backend: ClientBackend
    security: RpcSecurity
    #: Makes all parts of the agent read the certificate file again.
    on_renewed: Callable[[], None]
    _failures: FailureStreak = field(default_factory=FailureStreak, init=False)

    async def run(self) -> None:
        """Fetch certificates until cancelled."""
        retries = 0
        while True:
            lifetime_s = await self._renew(await self.backend.wait_for_server())
            renewed_at = time.monotonic()
            await asyncio.sleep(BACKOFF.pause_s(retries))
            self.security.rejected.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(lifetime_s * random.uniform(*RENEW_AFTER)):
                    await self.security.rejected.wait()
            was_calm = time.monotonic() - renewed_at > 4 * BACKOFF.max_s
            retries = 0 if was_calm else retries + 1

    async def _renew(self, server: str) -> float:
        """Fetch and use a certificate. Returns its lifetime in seconds, or 0 after a failure."""
        key = new_key()
        try:
            async with asyncio.timeout(ANSWER_S):
                issued = await self._ask(server, key)
            await asyncio.to_thread(_store, issued_file(self.agent.config), key, issued)
        except (RegistryError, OSError) as error:
            self._report(error)
            self.backend.servers.failed(server)
            return 0
        self._failures.end()
        self.on_renewed()
        for address in self.backend.servers.servers:
            self.backend.server_is_alive(address)
        logger.info("auto_encrypt got a certificate: lifetime_s=%d", issued.lifetime_s)
        return issued.lifetime_s

    def _report(self, error: RegistryError | OSError) -> None:
        """Log a failed request. A server that is away is logged only when that lasts."""
        may_pass = isinstance(error, Unavailable | TimeoutError)
        advice = ""
        if isinstance(error, PermissionDenied):
            advice = "; the agent token must exist, and needs node write"
        elif isinstance(error, HandshakeFailed) or not (may_pass or isinstance(error, OSError)):
            advice = "; the servers need auto_encrypt.allow_tls"
        has_lasted = self._failures.add(time.monotonic())
        logger.log(
            logging.WARNING if has_lasted or not may_pass else logging.DEBUG,
            "auto_encrypt got no certificate%s: error=%s",
            advice,
            str(error) or "no answer",
        )

    async def _ask(self, server: str, key: str) -> IssuedCertificate:
        config = self.agent.config
        call = CertificateCall(
            node=config.node_name,
            public_key=public_key(key),
            dns_names=config.auto_encrypt.dns_san,
            addresses=tuple(filter(is_ip_address, config.auto_encrypt.ip_san)),
        )
        rules = msgspec.structs.replace(
            self.security.rules, purpose=TlsPurpose.APPLYING, awaits_certificate=False
        )
        security = replace(self.security, rules=rules)
        hello = Hello(config.datacenter, config.node_name)
        with closing(await dial(server, hello, security=security)) as connection:
            validate_receiver(connection.peer, call.need)
            return await call.send(with_token(connection, self.agent.acl.tokens.agent))


def _store(path: Path, key: str, issued: IssuedCertificate) -> None:
    make_private_directory(path.parent)
    replace_private_file(path.with_name("ca.pem"), issued.authority.encode())
    # One file, so that a crash cannot leave a key with the wrong certificate.
    replace_private_file(path, (issued.certificate + key).encode())
