"""Checks whether other servers would accept this server's certificate.

A bad certificate goes unnoticed while the old connections stay open. So the server makes a TLS
handshake with itself, in memory. That is enough because the check `settings` verifies that all
servers have the same authorities and rules.
"""

import asyncio
from contextlib import suppress

from registry.agent.caller import Caller
from registry.agent.encryption.rules import security_rules
from registry.errors import ConfigError, RemoteProtocolError
from registry.rpc.encryption.tls_layer import TlsLayer
from registry.rpc.security import SecurityRules
from registry.server.server import Server
from registry.values.encryption.certificate_names import server_name
from registry.values.findings import Finding

_REMEDY = "Keep it running. Correct its clock, or replace the certificate and reload."
_ROUND_TRIPS_MAX = 3


async def rejected_certificate(server: Server, caller: Caller) -> list[Finding]:
    rules = server.network.rpc.security.rules
    name = caller.agent.node_name
    if not rules.dials_only_tls:
        return []
    if error := await asyncio.to_thread(_handshake_error, rules):
        text = f"New connections with {name} fail: {error}."
        return [Finding(severity="critical", text=text, remedy=_REMEDY)]
    with suppress(ConfigError):  # the self-check `restart` reports invalid files
        if error := await asyncio.to_thread(
            lambda: _handshake_error(security_rules(caller.agent.config))
        ):
            text = f"Connections with {name} will fail after a reload or restart: {error}."
            return [Finding(severity="warning", text=text, remedy=_REMEDY)]
    return []


def _handshake_error(rules: SecurityRules) -> str | None:
    if not (rules.dialling and rules.accepting):
        return None
    name = server_name(rules.datacenter, rules.domain) if rules.verifies_server_name else ""
    try:
        dialler = TlsLayer(rules.dialling, name)
        acceptor = TlsLayer(rules.accepting)
        for _ in range(_ROUND_TRIPS_MAX):
            acceptor.receive(dialler.send(b""))
            dialler.receive(acceptor.send(b""))
    except RemoteProtocolError as error:
        return str(error)
    return None
