"""TLS contexts for the HTTPS API and the server port, from the configuration.

Each function reads the current files, and raises `KeyProblem` that names an unusable one. A context
has no certificate if none is configured.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from registry.config.mistakes import KeyProblem
from registry.config.values import AgentConfig

VERSIONS = {
    "tls10": ssl.TLSVersion.TLSv1,
    "tls11": ssl.TLSVersion.TLSv1_1,
    "tls12": ssl.TLSVersion.TLSv1_2,
    "tls13": ssl.TLSVersion.TLSv1_3,
}


def server_context(config: AgentConfig) -> ssl.SSLContext:
    """Return the context of the HTTPS API."""
    verifies = config.verify_incoming or config.verify_incoming_https
    return accepting_context(config, verifies=verifies)


def accepting_context(
    config: AgentConfig, *, verifies: bool, authority: str | None = None
) -> ssl.SSLContext:
    """Return the context of a listener. With `verifies`, callers need a certificate.

    `authority` is a certificate in PEM form to trust instead of `ca_file` and `ca_path`.
    """
    context = _context(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), config, authority)
    if not config.tls_prefer_server_cipher_suites:
        context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    if verifies:
        context.verify_mode = ssl.CERT_REQUIRED
        # A resumed session shows no certificate, so it would outlive a removed authority.
        context.options |= ssl.OP_NO_TICKET
        context.num_tickets = 0
    return context


def dialling_context(config: AgentConfig) -> ssl.SSLContext:
    """Return the context for connections to servers. The caller checks the server's name."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    return _context(context, config)


def issued_file(config: AgentConfig) -> Path:
    """Return the file with the key and the certificate that `auto_encrypt` has fetched."""
    return Path(config.data_dir, "auto_encrypt", "agent.pem")


def _context(
    context: ssl.SSLContext, config: AgentConfig, authority: str | None = None
) -> ssl.SSLContext:
    context.minimum_version = VERSIONS.get(config.tls_min_version, ssl.TLSVersion.TLSv1_2)
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # ca_file may hold an intermediate
    for key in ("cert_file", "key_file", "ca_file"):
        _validate_readable(key, getattr(config, key))
    if config.cert_file:
        _load_certificate(context, config.cert_file, config.key_file)
    elif config.auto_encrypt.tls:
        with suppress(OSError):  # missing or damaged: the agent fetches a new one at each start
            context.load_cert_chain(issued_file(config), password="")
    if authority is not None:
        context.load_verify_locations(cadata=authority)
    else:
        _load_configured_authorities(context, config)
    if config.tls_cipher_suites:
        _limit_ciphers(context, config.tls_cipher_suites.replace(" ", "").split(","))
    return context


def _load_configured_authorities(context: ssl.SSLContext, config: AgentConfig) -> None:
    for key in ("ca_file", "ca_path"):
        where = getattr(config, key)
        try:
            load_authorities(context, where)
        except OSError as problem:
            raise KeyProblem(key, f"{key}: no certificates in PEM form: {where}") from problem


def _load_certificate(context: ssl.SSLContext, certificate: str, key: str) -> None:
    try:
        # Without this password OpenSSL would ask for one on the terminal.
        context.load_cert_chain(certificate, key, password="")
    except ssl.SSLError as problem:
        if problem.reason == "KEY_VALUES_MISMATCH":
            reason = f"{key} is not the key of the certificate {certificate}"
            raise KeyProblem("key_file", f"key_file: {reason}") from problem
        reason = f"no certificate and key in PEM form: {certificate}, {key}"
        raise KeyProblem("cert_file", f"cert_file: {reason}") from problem


def load_authorities(context: ssl.SSLContext, place: str) -> None:
    """Trust the certificates in a file, or in all files of a directory. Does nothing for ""."""
    for file in authority_files(place):
        context.load_verify_locations(file)


def authority_files(place: str) -> list[Path]:
    """Return the file `place`, or the files in that directory; none for ""."""
    path = Path(place)
    files = sorted(path.iterdir()) if place and path.is_dir() else [path]
    return [file for file in files if place and not file.is_dir()]


def _limit_ciphers(context: ssl.SSLContext, suites: Sequence[str]) -> None:
    # OpenSSL ignores unknown names in a list, so each name is tested separately first.
    for suite in suites:
        try:
            context.set_ciphers(_openssl_name(suite))
        except ssl.SSLError as problem:
            key = "tls_cipher_suites"
            raise KeyProblem(key, f"{key}: unknown cipher suite {suite!r}") from problem
    context.set_ciphers(":".join(map(_openssl_name, suites)))


def _openssl_name(suite: str) -> str:
    """Convert the official (IANA) name of a cipher suite to the name that OpenSSL uses."""
    if not suite.startswith("TLS_"):
        return suite
    name = re.sub(r"AES_(\d+)", r"AES\1", suite.removeprefix("TLS_")).replace("_CBC", "")
    name = name.replace("_WITH_", "_").replace("POLY1305_SHA256", "POLY1305")
    return name.replace("_", "-").removeprefix("RSA-")


def _validate_readable(key: str, name: str) -> None:
    try:
        if name:
            Path(name).open("rb").close()
    except (OSError, ValueError) as problem:
        reason = getattr(problem, "strerror", None) or str(problem)
        raise KeyProblem(key, f"{key}: cannot read {name}: {reason.lower()}") from problem
