"""Rules and warnings for the keys that protect the ports between agents (encryption.md)."""

import ipaddress
import os
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from registry.config.data_dir import own_directory
from registry.config.tls import LISTENERS
from registry.config.validation_report import KeyReport, KeyStatus
from registry.config.values import AgentConfig
from registry.errors import Rejected
from registry.values.encryption.certificate_names import client_name_error, covers, server_name
from registry.values.text.file_text import file_text

_Errors = Iterator[tuple[str, str]]

_LISTENER_OF = {"verify_incoming_rpc": "internal_rpc", "verify_incoming_https": "https"}


def has_gossip_key(config: AgentConfig, file: str = "local.keyring") -> bool:
    """Return whether gossip has a key: from `encrypt`, or in the keyring of an earlier run."""
    if config.encrypt or config.dev_mode or config.disable_keyring_file:
        return bool(config.encrypt)
    own = own_directory(config.data_dir)
    # Until the first start in a Consul agent's directory, the keyring is Consul's.
    return os.path.exists(
        Path(own if os.path.exists(own / "serf") else config.data_dir, "serf", file)
    )


def requires_certificates(config: AgentConfig) -> bool:
    """Return whether callers of the server port need a certificate."""
    return config.tls.internal_rpc.verify_incoming


def dials_only_tls(config: AgentConfig) -> bool:
    """Return whether the agent calls servers only over TLS."""
    # A server that requires certificates must also dial with TLS, or it could send its Raft log to
    # an unauthenticated host.
    is_implied = requires_certificates(config) if config.server else config.auto_encrypt.tls
    return config.tls.internal_rpc.verify_outgoing or is_implied


def requires_gossip_key(config: AgentConfig) -> bool:
    """Return whether callers of the server port need the gossip key."""
    return config.encrypt_verify_incoming and has_gossip_key(config)


def encrypts_gossip(config: AgentConfig) -> bool:
    """Return whether gossip is neither sent nor accepted in plain text."""
    verifies = config.encrypt_verify_incoming and config.encrypt_verify_outgoing
    if config.server and config.ports.serf_wan > 0 and not has_gossip_key(config, "remote.keyring"):
        return False
    return verifies and has_gossip_key(config)


def has_server_name(config: AgentConfig) -> bool:
    """Return whether the agent's certificate has the name of this datacenter's servers."""
    from registry.runtime.certificates import dns_names_of  # late: it loads slowly

    try:
        names = dns_names_of(
            file_text(Path(config.tls.internal_rpc.cert_file).read_bytes(), errors="replace")
        )
    except OSError, ValueError, Rejected:
        return False  # `registry.config.tls` reports an unusable file
    return covers(names, server_name(config.datacenter, config.domain))


def _lacks_server_name(config: AgentConfig) -> bool:
    """Like `not has_server_name`, but False for an unreadable file, which has its own error."""
    file = config.tls.internal_rpc.cert_file
    is_unreadable = file and not (os.path.isfile(file) and os.access(file, os.R_OK))
    return not is_unreadable and not has_server_name(config)


def without_unusable_tls(config: AgentConfig, warnings: list[str | KeyReport]) -> AgentConfig:
    """Drop TLS settings that lack a certificate or a private key, with a warning for each.

    Consul starts despite such settings, so we do too. `tls_errors` still refuses a server that
    needs the dropped certificate for `verify_incoming`.
    """
    for name in LISTENERS:
        settings = getattr(config.tls, name)
        if bool(settings.cert_file) != bool(settings.key_file):
            key, other = (
                ("key_file", "cert_file") if settings.key_file else ("cert_file", "key_file")
            )
            reason = f"{other} is not set, so tls.{name} does not use it"
            warnings.append(KeyReport(KeyStatus.NO_EFFECT, f"tls.{name}.{key}", reason))
            settings = replace(settings, cert_file="", key_file="")
            config = replace(config, tls=replace(config.tls, **{name: settings}))
    if config.server and config.auto_encrypt.allow_tls and not config.tls.internal_rpc.cert_file:
        reason = "a server issues certificates only if it has cert_file and key_file"
        warnings.append(KeyReport(KeyStatus.NO_EFFECT, "auto_encrypt.allow_tls", reason))
        config = replace(config, auto_encrypt=replace(config.auto_encrypt, allow_tls=False))
    return config


def override_warning(name: str, value: object, config: AgentConfig) -> str | None:
    """Return a warning if `verify_incoming_rpc` or `verify_incoming_https` is false, and thereby
    overrides `verify_incoming = true`. `name` and `value` are the key to examine.
    """
    listener = _LISTENER_OF.get(name)
    if listener is None or value or getattr(config.tls, listener).verify_incoming:
        return None
    if not config.tls.defaults.verify_incoming:
        return None
    return (
        f"{name} = false turns off verify_incoming = true, so callers of tls.{listener} need no"
        " certificate (Consul before 1.12 kept it on); remove it to require certificates, or write"
        f" tls.{listener}.verify_incoming = false instead"
    )


def tls_errors(config: AgentConfig) -> _Errors:
    """Yield the key and the error for each TLS setting that needs another, missing setting."""
    rpc = config.tls.internal_rpc
    https = config.tls.https
    for key, settings, is_set in (
        ("tls.internal_rpc.verify_incoming", rpc, rpc.verify_incoming),
        ("tls.internal_rpc.verify_server_hostname", rpc, rpc.verify_server_hostname),
        ("tls.internal_rpc.verify_outgoing", rpc, rpc.verify_outgoing),
        ("tls.https.verify_incoming", https, https.verify_incoming),
    ):
        if is_set and not settings.has_authority:
            yield key, f"{key} needs ca_file or ca_path"
    if config.server and rpc.verify_incoming and not rpc.cert_file:
        key = "tls.internal_rpc.verify_incoming"
        yield key, f"{key} needs cert_file and key_file on a server"


def auto_encrypt_errors(config: AgentConfig) -> _Errors:
    """Yield each key of `auto_encrypt` that cannot work, with the error."""
    auto = config.auto_encrypt
    rpc = config.tls.internal_rpc
    key = "auto_encrypt.tls"
    if auto.tls and config.server:
        yield key, f"{key} can only be used on a client"
    if auto.tls and not rpc.has_authority:
        yield key, f"{key} needs ca_file or ca_path, to verify the servers"
    if auto.tls and not config.data_dir:
        yield key, f"{key} needs data_dir"
    key = "auto_encrypt.allow_tls"
    if auto.allow_tls and not config.server:
        yield key, f"{key} can only be used on a server"
    for name in auto.dns_san if auto.tls else ():
        if error := client_name_error(name, config.domain):
            yield "auto_encrypt.dns_san", f"auto_encrypt.dns_san: {error}"


def is_ip_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def _auto_encrypt_warnings(config: AgentConfig) -> Iterator[str]:
    auto = config.auto_encrypt
    for address in auto.ip_san:
        if auto.tls and not is_ip_address(address):
            yield f"auto_encrypt.ip_san: {address!r} is ignored: it is not an IP address"


def encryption_warnings(config: AgentConfig) -> Iterator[str]:
    """Yield a warning for each gap in a configuration that is meant to protect the cluster."""
    rpc = config.tls.internal_rpc
    yield from _auto_encrypt_warnings(config)
    if config.server:
        yield from _server_certificate_warnings(config)
        yield from _server_port_warnings(config)
    if config.acl.enabled and not encrypts_gossip(config):
        yield (
            "access control is on, but gossip is not protected: any host that reaches the gossip"
            " port can join, list the members and send events; set encrypt, and leave"
            " encrypt_verify_incoming and encrypt_verify_outgoing on"
        )
    if rpc.verify_outgoing and not rpc.verify_server_hostname:
        yield (
            "verify_outgoing without verify_server_hostname accepts any certificate from the CA "
            "as a server's; set verify_server_hostname"
        )
    elif (config.acl.enabled or config.auto_encrypt.tls) and not (
        config.server or rpc.verify_server_hostname
    ):
        yield (
            "another agent can pose as a server, and get the requests and tokens that this agent"
            " forwards; set ca_file and verify_server_hostname"
        )


def _server_certificate_warnings(config: AgentConfig) -> Iterator[str]:
    """Warn of a server's missing or wrong certificate. A single server works without one."""
    rpc = config.tls.internal_rpc
    remedy = "see `registry tls cert create -server`"
    if rpc.verify_outgoing and not rpc.cert_file:
        yield f"this server has no cert_file, so agents with verify_outgoing refuse it; {remedy}"
    elif rpc.verify_server_hostname and _lacks_server_name(config):
        yield (
            f"cert_file is not for {server_name(config.datacenter, config.domain)}, so agents with"
            f" verify_server_hostname refuse this server; {remedy}"
        )


def _server_port_warnings(config: AgentConfig) -> Iterator[str]:
    acl = config.acl
    rpc = config.tls.internal_rpc
    needs_key = requires_gossip_key(config)
    if not requires_certificates(config):
        is_overridden = config.tls.defaults.verify_incoming
        key = (
            "tls.internal_rpc.verify_incoming (verify_incoming_rpc)"
            if is_overridden
            else "verify_incoming"
        )
        if not needs_key and (acl.enabled or rpc.verify_outgoing):
            yield (
                f"{'access control' if acl.enabled else 'verify_outgoing'} is on, but the server"
                " port is not protected: any host that reaches it can act as a server and get all"
                f" data and tokens; set {key} and encrypt"
            )
        elif acl.enabled:
            yield (
                "access control is on, but any agent with the gossip key can act as a server and"
                f" get all data and tokens; set {key} and verify_server_hostname"
            )
    elif not rpc.verify_server_hostname and _lacks_server_name(config):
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
