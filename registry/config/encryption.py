"""Rules and warnings for the keys that protect the ports between agents (security.md)."""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Iterator
from pathlib import Path

from registry.config.values import AgentConfig
from registry.errors import Rejected
from registry.values.certificate_names import client_name_error, server_name

_Errors = Iterator[tuple[str, str]]

_INCOMING = ("verify_incoming", "verify_incoming_rpc")
_VERIFYING = (*_INCOMING, "verify_incoming_https", "verify_server_hostname", "verify_outgoing")


def has_gossip_key(config: AgentConfig, file: str = "local.keyring") -> bool:
    """Return whether gossip has a key: from `encrypt`, or in the keyring of an earlier run."""
    if config.encrypt or config.dev_mode or config.disable_keyring_file:
        return bool(config.encrypt)
    return os.path.exists(Path(config.data_dir, "serf", file))


def requires_certificates(config: AgentConfig) -> bool:
    """Return whether callers of the server port need a certificate."""
    return config.verify_incoming or config.verify_incoming_rpc


def dials_only_tls(config: AgentConfig) -> bool:
    """Return whether the agent calls servers only over TLS."""
    # A server that requires certificates must not send its log to a host that has none.
    is_implied = requires_certificates(config) if config.server else config.auto_encrypt.tls
    return config.verify_outgoing or is_implied


def requires_gossip_key(config: AgentConfig) -> bool:
    """Return whether callers of the server port need the gossip key."""
    return config.encrypt_verify_rpc and config.encrypt_verify_incoming and has_gossip_key(config)


def encrypts_gossip(config: AgentConfig) -> bool:
    """Return whether gossip is neither sent nor accepted in plain text."""
    verifies = config.encrypt_verify_incoming and config.encrypt_verify_outgoing
    if config.server and config.ports.serf_wan > 0 and not has_gossip_key(config, "remote.keyring"):
        return False
    return verifies and has_gossip_key(config)


def has_server_name(config: AgentConfig) -> bool:
    """Return whether the agent's certificate has the name of this datacenter's servers."""
    return server_name(config.datacenter, config.domain) in _own_names(config)


def _own_names(config: AgentConfig) -> list[str]:
    from registry.certificates import dns_names_of  # late: it loads slowly

    try:
        return dns_names_of(Path(config.cert_file).read_text(errors="replace"))
    except (OSError, ValueError, Rejected):
        return []  # `registry.config.tls` reports an unusable file


def tls_errors(config: AgentConfig) -> _Errors:
    """Yield each TLS key that lacks another key, with the error."""
    if bool(config.cert_file) != bool(config.key_file):
        key, other = ("key_file", "cert_file") if config.key_file else ("cert_file", "key_file")
        yield key, f"{key} needs {other}"
    for key in _VERIFYING:
        if not getattr(config, key):
            continue
        if not (config.ca_file or config.ca_path):
            yield key, f"{key} needs ca_file or ca_path"
        if config.server and not config.cert_file and key != "verify_incoming_https":
            yield key, f"{key} needs cert_file and key_file on a server"


def auto_encrypt_errors(config: AgentConfig) -> _Errors:
    """Yield each key of `auto_encrypt` that cannot work, with the error."""
    auto, key = config.auto_encrypt, "auto_encrypt.tls"
    if auto.tls and config.server:
        yield key, f"{key} can only be used on a client"
    if auto.tls and not (config.ca_file or config.ca_path):
        yield key, f"{key} needs ca_file or ca_path, to verify the servers"
    if auto.tls and (config.cert_file or not config.data_dir):
        yield key, f"{key} needs data_dir, and replaces cert_file and key_file"
    key = "auto_encrypt.allow_tls"
    if auto.allow_tls and not (config.server and config.cert_file):
        yield key, f"{key} can only be used on a server with cert_file and key_file"
    for name in auto.dns_san:
        if error := client_name_error(name, config.domain):
            yield "auto_encrypt.dns_san", f"auto_encrypt.dns_san: {error}"
    for address in auto.ip_san:
        try:
            ipaddress.ip_address(address)
        except ValueError:
            yield "auto_encrypt.ip_san", f"auto_encrypt.ip_san: invalid ip address: {address}"


def certificate_name_errors(config: AgentConfig) -> _Errors:
    """Yield each key that needs a name which `cert_file` does not have, with the error."""
    if config.server and config.verify_server_hostname and not has_server_name(config):
        key, name = "verify_server_hostname", server_name(config.datacenter, config.domain)
        yield key, f"{key}: cert_file is not for {name}; see `registry tls cert create -server`"
    if config.server_name not in ("", config.node_name):
        name = config.server_name.lower()
        if {name, f"*.{name.partition('.')[2]}"}.isdisjoint(_own_names(config)):
            yield "server_name", f"server_name: this agent has no cert_file for {name}"


def encryption_warnings(config: AgentConfig) -> Iterator[str]:
    """Yield a warning for each gap in a configuration that is meant to protect the cluster."""
    if config.server:
        yield from _server_port_warnings(config)
    if config.acl.enabled and not encrypts_gossip(config):
        yield (
            "access control is on, but gossip is not protected: any host that reaches the gossip"
            " port can join, list the members and send events; set encrypt, and leave"
            " encrypt_verify_incoming and encrypt_verify_outgoing on"
        )
    if config.verify_outgoing and not config.verify_server_hostname:
        yield (
            "verify_outgoing without verify_server_hostname takes any certificate of the authority"
            " for a server's; set verify_server_hostname"
        )
    elif (config.acl.enabled or config.auto_encrypt.tls) and not (
        config.server or config.verify_server_hostname
    ):
        yield (
            "another agent can pose as a server, and get the requests and tokens that this agent"
            " forwards; set ca_file and verify_server_hostname"
        )
    if not config.encrypt_verify_rpc:
        yield "encrypt_verify_rpc = false allows calls without the gossip key; use it to upgrade"


def _server_port_warnings(config: AgentConfig) -> Iterator[str]:
    acl, needs_key = config.acl, requires_gossip_key(config)
    if not requires_certificates(config):
        if not needs_key and (acl.enabled or config.verify_outgoing):
            yield (
                f"{'access control' if acl.enabled else 'verify_outgoing'} is on, but the server"
                " port is not protected: any host that reaches it can act as a server and get all"
                " data and tokens; set verify_incoming and encrypt"
            )
        elif acl.enabled:
            yield (
                "access control is on, but any agent with the gossip key can act as a server and"
                " get all data and tokens; set verify_incoming and verify_server_hostname"
            )
    elif not has_server_name(config):
        yield (
            f"cert_file is not for {server_name(config.datacenter, config.domain)}, so any holder"
            " of a certificate can act as a server; see `registry tls cert create -server`"
        )
    denies = acl.enabled and acl.default_policy == "deny"
    if config.auto_encrypt.allow_tls and not needs_key and not denies:
        yield (
            "auto_encrypt.allow_tls gives a certificate to any host that reaches the server port;"
            " set encrypt, or turn on access control with default_policy deny"
        )
