"""Turns the TLS settings into values for the `ssl` argument of `asyncpg.connect`."""

import os
import ssl

from registry.plugin_api import load_certificate, set_peer_rules

from .problems import reason
from .settings import VERIFYING_MODES, Settings

#: A context demands TLS. A text is an `sslmode`, for which asyncpg builds the context.
Tls = ssl.SSLContext | str


def tls_choices(settings: Settings) -> tuple[Tls, ...]:
    """Return the ways to connect, in the order of preference. Raises `ValueError`."""
    if settings.sslmode in VERIFYING_MODES:
        return (_verifying_context(settings),)
    if settings.sslmode == "disable" or not _is_default_directory_hidden():
        return (settings.sslmode,)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return (context, "disable") if settings.sslmode == "prefer" else (context,)


def _is_default_directory_hidden() -> bool:
    """Whether asyncpg would look for optional TLS files in a home directory that we cannot enter.

    It would then fail each connection. This happens under systemd's `ProtectHome`, and if a
    supervisor changes the user but not `HOME`.
    """
    if any(name in os.environ for name in ("PGSSLROOTCERT", "PGSSLCERT", "PGSSLKEY")):
        return False  # never ignore files that the operator has named
    try:
        os.lstat(os.path.expanduser("~/.postgresql"))
    except OSError as error:
        return not isinstance(error, FileNotFoundError | NotADirectoryError)
    return False


def _verifying_context(settings: Settings) -> ssl.SSLContext:
    files = f"ca_file {settings.ca_file}"
    try:
        context = set_peer_rules(ssl.create_default_context(cafile=settings.ca_file or None))
        if settings.cert_file:
            files = f"cert_file {settings.cert_file} with key_file {settings.key_file}"
            load_certificate(context, settings.cert_file, settings.key_file)
    except OSError as error:
        raise ValueError(f"cannot load {files}: {reason(error)}") from None
    context.check_hostname = settings.sslmode == "verify-full"
    return context
