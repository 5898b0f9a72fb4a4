"""What TLS accepts in a health check, and how a failed handshake is reported.

A check that cannot connect takes a working service out of discovery. So checks accept the dated
servers that Consul accepts, which our other connections do not.
"""

import os
import ssl
from contextlib import suppress

from registry.config.tls import authority_files
from registry.runtime import start_state

#: Where Debian and Alpine, Red Hat, and SUSE keep the system's authorities.
_SYSTEM_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
)

#: Explanations, by the end of OpenSSL's reason.
_EXPLANATIONS = {
    ("UNSUPPORTED_PROTOCOL", "PROTOCOL_VERSION"): "the server must offer TLS 1.2 or later",
    ("HANDSHAKE_FAILURE",): "no cipher suite in common, or the server wants a client certificate",
    ("CERTIFICATE_REQUIRED",): "see enable_agent_tls_for_checks",
    ("NO_APPLICATION_PROTOCOL",): "use h2ping for HTTP/2, and http for HTTP/1.1",
    ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"): "the server does not speak TLS",
}


def accept_dated_servers(context: ssl.SSLContext) -> None:
    """Allow CBC suites with SHA-1, RSA key exchange and keys of 1,024 bits, from TLS 1.2 on."""
    # Level 1 rejects forgeable signatures, which matter only if the certificate is verified.
    level = 0 if context.verify_mode == ssl.CERT_NONE else 1
    context.set_ciphers(f"HIGH:!aNULL:!PSK:!SRP:@SECLEVEL={level}")
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_LEGACY_SERVER_CONNECT  # the server need not know RFC 5746


def load_system_authorities(context: ssl.SSLContext) -> None:
    """Trust the authorities that Go finds and Python's defaults miss. Blocks.

    Conda's Python has its own bundle, and in `SSL_CERT_DIR` OpenSSL finds only hashed file names.
    """
    places = start_state.environment().get("SSL_CERT_DIR", "").split(os.pathsep)
    if not start_state.environment().get("SSL_CERT_FILE"):
        places += _SYSTEM_BUNDLES
    files: set[str] = set()
    for place in places:
        with suppress(OSError):
            files.update(map(os.path.realpath, authority_files(place)))
    loaded = start_state.environment().get(
        "SSL_CERT_FILE", ssl.get_default_verify_paths().openssl_cafile
    )
    for file in files - {os.path.realpath(loaded)}:
        with suppress(OSError):  # missing, or not a certificate
            context.load_verify_locations(file)


def tls_error_text(error: ssl.SSLError) -> str:
    """Return why TLS has failed, for the output of a check or a handler."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"tls: failed to verify certificate: {error.verify_message}"
    reason = getattr(error, "reason", None) or str(error)
    notes = (f" ({text})" for ends, text in _EXPLANATIONS.items() if reason.endswith(ends))
    return f"tls: {reason.lower().replace('_', ' ')}{next(notes, '')}"
