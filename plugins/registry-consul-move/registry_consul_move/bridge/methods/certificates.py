"""`auto_encrypt`: Consul's client agents get their certificates from the servers' own authority.

A client asks by `AutoEncrypt.Sign` when it starts. Then it watches `ConnectCA.Roots`, and renews by
`ConnectCA.Sign`: before its certificate ends, and when the active root has another key. So a client
that has its certificate from the old servers replaces it by itself.

A client ignores a root or a certificate unless its index is higher than that of the one it has,
which may come from the old servers. So these indexes are times in milliseconds.
"""

import re
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
from urllib.parse import unquote

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.hashes import SHA1
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from registry.errors import RegistryError
from registry.plugin_api import WAIT_S, AgentCertificate, Consistency

from .. import codec
from .absent import NO_MESH, refuse
from .call import Call, CallError, Methods

methods = Methods()

_AGENT_ID: Final = re.compile(r"spiffe://[^/]+(?:/ap/default)?/agent/client/dc/([^/]+)/id/([^/]+)")

_INVALID_REQUEST: Final = (
    ValueError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.ExtensionNotFound,
    x509.UnsupportedGeneralNameType,
)


@methods.add("AutoEncrypt.Sign")
async def first_certificate(call: Call) -> dict[str, Any]:
    node, issued = await _issue(call)
    return {
        "IssuedCert": _leaf(node, issued),
        "ConnectCARoots": _roots(issued.authority),
        "ManualCARoots": issued.server_authorities,
        # Clients also trust the CA that signs client certificates, so only the host name tells a
        # server from a client.
        "VerifyServerHostname": issued.verify_server_hostname,
    }


@methods.add("ConnectCA.Sign")
async def next_certificate(call: Call) -> dict[str, Any]:
    return _leaf(*await _issue(call))


@methods.add("ConnectCA.Roots")
async def roots(call: Call) -> dict[str, Any]:
    if not call.context.config["auto_encrypt"]["allow_tls"]:
        await refuse("ConnectCA.Roots", f"auto_encrypt.allow_tls is off, and {NO_MESH}", call)
    mode: Consistency = "stale" if call.argument("AllowStale", bool) else "default"
    with _as_call_errors():
        api = call.context.api.using(datacenter=call.text("Datacenter"), consistency=mode)
        authority = api.certificates.authority()
        found = await authority.fetch()
        if _roots(found.value)["Index"] <= call.argument("MinQueryIndex", int):
            wait_s = call.argument("MaxQueryTime", int) / 1e9
            found = await authority.fetch(
                index=found.index, wait_s=wait_s if wait_s > 0 else WAIT_S
            )
    return _roots(found.value) | {"KnownLeader": found.known_leader}


@contextmanager
def _as_call_errors() -> Iterator[None]:
    try:
        yield
    except RegistryError as error:
        raise CallError(str(error)) from error


async def _issue(call: Call) -> tuple[str, AgentCertificate]:
    """Return the node that a signing request names, and its certificate."""
    try:
        request = x509.load_pem_x509_csr(codec.as_bytes(call.text("CSR")))
        names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        key = request.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        is_signed = request.is_signature_valid
    except _INVALID_REQUEST as error:
        raise CallError("invalid certificate signing request") from error
    if not is_signed:
        raise CallError("the certificate signing request has an invalid signature")
    identities = names.get_values_for_type(x509.UniformResourceIdentifier)
    if len(identities) != 1 or not (identity := _AGENT_ID.fullmatch(identities[0])):
        raise CallError(f"only agents get certificates: {NO_MESH}")
    datacenter, node = map(unquote, identity.groups())
    if datacenter != call.context.datacenter:
        raise CallError(f"only agents of {call.context.datacenter} get certificates here")
    with _as_call_errors():
        return node, await call.context.api.using(token=call.text("Token")).certificates.issue(
            node,
            key.decode(),
            dns_names=names.get_values_for_type(x509.DNSName),
            addresses=[str(each) for each in names.get_values_for_type(x509.IPAddress)],
        )


def _leaf(node: str, issued: AgentCertificate) -> dict[str, Any]:
    certificate = x509.load_pem_x509_certificate(issued.certificate.encode())
    index = time.time_ns() // 1_000_000
    return {
        "SerialNumber": certificate.serial_number.to_bytes(20).lstrip(b"\0").hex(":"),
        "CertPEM": issued.certificate,
        "Agent": node,
        "ValidAfter": codec.encode_time(certificate.not_valid_before_utc.isoformat()),
        "ValidBefore": codec.encode_time(certificate.not_valid_after_utc.isoformat()),
        "CreateIndex": index,
        "ModifyIndex": index,
    }


def _roots(authority: str) -> dict[str, Any]:
    certificate = x509.load_pem_x509_certificate(authority.encode())
    fingerprint = certificate.fingerprint(SHA1())
    key_id = certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    index = int(certificate.not_valid_before_utc.timestamp()) * 1000
    root = {
        "ID": fingerprint.hex(":"),
        "Name": certificate.subject.rfc4514_string().removeprefix("CN="),
        "SigningKeyID": key_id.digest.hex(":"),
        "NotBefore": codec.encode_time(certificate.not_valid_before_utc.isoformat()),
        "NotAfter": codec.encode_time(certificate.not_valid_after_utc.isoformat()),
        "RootCert": authority,
        "Active": True,
        "CreateIndex": index,
        "ModifyIndex": index,
    }
    return {
        "ActiveRootID": root["ID"],
        # A client renews its certificate only if there is a trust domain. Our certificates do not
        # use it.
        "TrustDomain": f"{uuid.UUID(bytes=fingerprint[:16])}.consul",
        "Roots": [root],
        "Index": index,
    }
