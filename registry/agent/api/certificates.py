"""Implements `api.certificates` for plugins."""

import asyncio
from collections.abc import Sequence

import msgspec

from registry.agent.api.actor import Actor, with_value
from registry.calls.credentials import AuthorityCall, CertificateCall, IssuedCertificate
from registry.config.encryption import has_server_name
from registry.config.tls import authority_files
from registry.config.values import AgentConfig
from registry.plugin_api import AgentCertificate, Read, Result
from registry.state.authority import GetAuthorityCertificate


class AgentCertificates(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Certificates`."""

    _actor: Actor

    def authority(self) -> Read[str]:
        async def run(index: int, wait_s: float) -> Result[str]:
            self._actor.reaches("path", "/v1/connect/ca/roots")
            result = await self._actor.fetch(GetAuthorityCertificate(), index, wait_s)
            if result.value is not None:
                return with_value(result, result.value)
            created = await self._actor.run(lambda: self._actor.target().ask(AuthorityCall()))
            return with_value(result, created)

        return Read(run)

    async def issue(
        self,
        node: str,
        public_key: str,
        *,
        dns_names: Sequence[str] = (),
        addresses: Sequence[str] = (),
    ) -> AgentCertificate:
        self._actor.reaches("node", node)
        self._actor.require("node", node, "write")
        call = CertificateCall(
            node=node, public_key=public_key, dns_names=(*dns_names,), addresses=(*addresses,)
        )
        issued = await self._actor.run(lambda: self._actor.target().ask(call))
        return await asyncio.to_thread(_with_trust, issued, self._actor.agent.config)


def _with_trust(issued: IssuedCertificate, config: AgentConfig) -> AgentCertificate:
    from cryptography.hazmat.primitives.serialization import Encoding  # slow to import

    from registry.runtime.certificates import read_certificate_files

    rpc = config.tls.internal_rpc
    found = read_certificate_files([*authority_files(rpc.ca_file), *authority_files(rpc.ca_path)])
    return AgentCertificate(
        certificate=issued.certificate,
        authority=issued.authority,
        server_authorities=tuple(each.public_bytes(Encoding.PEM).decode() for each in found),
        verify_server_hostname=rpc.verify_server_hostname or has_server_name(config),
    )
