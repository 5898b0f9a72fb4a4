"""`tls ca create` and `tls cert create`. They write to the current directory, never over a file."""

import itertools
import os
from datetime import timedelta
from pathlib import Path

from registry.cli.command import CommandError, Invocation, command, file_fails_as
from registry.runtime.certificates import (
    COMMON_NAME_BYTES_MAX,
    new_authority,
    new_certificate,
    new_key,
    public_key,
)
from registry.runtime.private_files import open_private
from registry.values.encryption.certificate_names import client_name_error, dns_name_error
from registry.values.text.file_text import file_text
from registry.values.text.goflags import Flag, integer, switch

AUTHORITY_NAME = "Registry Agent CA"
AUTHORITY_DAYS = 5 * 365
CERTIFICATE_DAYS = 365
DAYS_MAX = 100 * 365

_DOMAIN_FLAG = Flag("domain", "Domain of the cluster; default consul.", default="consul")
_KINDS = ("server", "client", "cli")


@command(
    "tls ca create [options]",
    Flag("additional-name-constraint", "Allow this domain too; repeatable.", repeat=True),
    Flag("cluster-id", "Add the URI spiffe://ID.DOMAIN to the certificate.", default=""),
    Flag(
        "common-name", "Name of the authority; default Registry Agent CA and a number.", default=""
    ),
    Flag("days", "Days until the authority expires; default 1825.", integer, AUTHORITY_DAYS),
    _DOMAIN_FLAG,
    switch("name-constraint", "Let the authority sign only names in the domain, and localhost."),
    http="",
    is_consuls=True,
)
def create_authority(call: Invocation) -> None:
    """Writes the certificate and the key of a new certificate authority.

    Give the certificate to every agent as ca_file. Keep the key away from the agents.
    """
    call.validate_argument_count(0)
    domain = _domain(call)
    more = call["additional-name-constraint"] or []
    if more and not call["name-constraint"]:
        raise CommandError("-additional-name-constraint requires -name-constraint")
    if len(call["common-name"].encode(errors="replace")) > COMMON_NAME_BYTES_MAX:
        raise CommandError(f"-common-name cannot be longer than {COMMON_NAME_BYTES_MAX} bytes")
    stem = f"{domain}-agent-ca"
    if existing := _existing(stem):
        raise CommandError(f"{existing} already exists.")
    key = new_key()
    domains = [domain, "localhost", *more] if call["name-constraint"] else []
    name = call["common-name"]
    cluster = call["cluster-id"]
    if cluster and (error := dns_name_error(cluster)):
        raise CommandError(f"-cluster-id: {error}")
    certificate = new_authority(
        key,
        name or AUTHORITY_NAME,
        _lifetime(call),
        domains,
        is_numbered=not name,
        uri=f"spiffe://{cluster}.{domain}" if cluster else "",
    )
    _save(stem, certificate, key)


@command(
    "tls cert create [options]",
    Flag("additional-dnsname", "An additional DNS name; repeatable.", repeat=True),
    Flag("additional-ipaddress", "An additional IP address; repeatable.", repeat=True),
    Flag("ca", "Certificate of the authority; default DOMAIN-agent-ca.pem.", metavar="path"),
    switch("cli", "Create a certificate for the command line and other HTTPS clients."),
    switch("client", "Create a certificate for a client agent."),
    Flag("days", "Days until the certificate expires; default 365.", integer, CERTIFICATE_DAYS),
    Flag("dc", "Datacenter; default dc1.", str.lower, "dc1"),
    _DOMAIN_FLAG,
    Flag("key", "Key of the authority; default DOMAIN-agent-ca-key.pem.", metavar="path"),
    Flag("node", "With -server: add the name NODE.server.DC.DOMAIN.", default=""),
    switch("server", "Create a certificate for a server."),
    http="",
    is_consuls=True,
)
def create_certificate(call: Invocation) -> None:
    """Writes a certificate that the authority has signed, and its key.

    $ registry tls cert create -server -additional-ipaddress=10.0.0.5
    """
    call.validate_argument_count(0)
    kinds = [kind for kind in _KINDS if call[kind]]
    if len(kinds) != 1:
        raise CommandError("Please provide either -server, -client, or -cli")
    kind, domain, key = kinds[0], _domain(call), new_key()
    names = _dns_names(call, kind, domain)
    addresses = [] if kind == "cli" else ["127.0.0.1"]
    authority = call["ca"] or f"{domain}-agent-ca.pem"
    authority_key = call["key"] or f"{domain}-agent-ca-key.pem"
    certificate = new_certificate(
        _read("Error reading CA", authority),
        _read("Error reading CA key", authority_key),
        public_key(key),
        name=names[0],
        lifetime=_lifetime(call),
        dns_names=names,
        addresses=[*addresses, *(call["additional-ipaddress"] or [])],
        serves=kind != "cli",
    )
    if kind == "server":
        print("==> WARNING: The holder of a server's key can read and change all data and tokens.")
    print(f"==> Using {authority} and {authority_key}")
    stems = (f"{call['dc']}-{kind}-{domain}-{number}" for number in itertools.count())
    _save(next(stem for stem in stems if not _existing(stem)), certificate, key)


def _dns_names(call: Invocation, kind: str, domain: str) -> list[str]:
    own = f"{kind}.{call['dc']}.{domain}"
    names = [own, "localhost", *(call["additional-dnsname"] or [])]
    if kind == "server":
        return [*names, f"{call['node']}.{own}"] if call["node"] else names
    if call["node"]:
        raise CommandError("-node requires -server")
    for name in names:
        if error := client_name_error(name, domain):
            raise CommandError(f"Error: {error}")
    return names


def _domain(call: Invocation) -> str:
    domain: str = call["domain"].strip(".")
    if error := dns_name_error(domain):
        raise CommandError(f"-domain: {error}")
    return domain


def _lifetime(call: Invocation) -> timedelta:
    if not 1 <= call["days"] <= DAYS_MAX:
        raise CommandError(f"-days must be between 1 and {DAYS_MAX}")
    return timedelta(days=call["days"])


def _read(failure: str, path: str) -> str:
    with file_fails_as(failure, path):
        return file_text(Path(path).read_bytes(), errors="replace")


def _existing(stem: str) -> str | None:
    return next(filter(os.path.lexists, (f"{stem}.pem", f"{stem}-key.pem")), None)


def _save(stem: str, certificate: str, key: str) -> None:
    files = ((f"{stem}.pem", certificate, None), (f"{stem}-key.pem", key, open_private))
    for path, text, opener in files:
        with file_fails_as("Error writing file", path), open(path, "x", opener=opener) as file:
            file.write(text)
        print(f"==> Saved {path}")
