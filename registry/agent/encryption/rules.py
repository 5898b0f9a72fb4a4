"""Converts the configuration to the rules for RPC connections."""

import os
from functools import partial

from registry.config.encryption import (
    dials_only_tls,
    has_gossip_key,
    has_server_name,
    requires_certificates,
    requires_gossip_key,
)
from registry.config.tls import accepting_context, dialling_context, issued_file
from registry.config.values import AgentConfig
from registry.rpc.security import SecurityRules, TlsPurpose


def security_rules(config: AgentConfig) -> SecurityRules:
    """Return the rules, with the certificates that the files have now. Raises `ConfigError`."""
    auto = config.auto_encrypt
    has_key = has_gossip_key(config)
    rpc = config.tls.internal_rpc
    accepting = partial(accepting_context, config, "internal_rpc")
    verifies = config.server and requires_certificates(config)
    accepts = config.server and bool(rpc.cert_file)
    tells_servers = verifies and (rpc.verify_server_hostname or has_server_name(config))
    return SecurityRules(
        datacenter=config.datacenter,
        domain=config.domain,
        bind_ip=config.bind_addr,
        dialling=dialling_context(config) if rpc.has_authority else None,
        purpose=TlsPurpose.ISSUED if auto.tls else TlsPurpose.CONFIGURED,
        awaits_certificate=auto.tls and not os.path.exists(issued_file(config)),
        dials_only_tls=dials_only_tls(config),
        verifies_server_name=rpc.verify_server_hostname or tells_servers,
        accepting=accepting(verifies=verifies) if accepts else None,
        accepts_only_tls=verifies,
        tells_servers=tells_servers,
        accepting_applicants=accepting(verifies=False) if auto.allow_tls else None,
        has_gossip_key=has_key,
        dials_only_with_key=has_key and config.encrypt_verify_outgoing,
        accepts_only_with_key=requires_gossip_key(config),
    )
