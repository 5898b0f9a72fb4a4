"""TCP keepalive and the rules for TLS peers, where Python's defaults differ from Go's.

Each part that opens a TLS connection sets up its own context, so what other code in the process
has chosen stays as it is. The package `registry_agent_client` cannot import this module, and
repeats its values.
"""

import _ssl
import os
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from typing import Any, override

from registry.runtime import start_state

#: Probe after 15 s of silence and then every 15 s, and give up after 9 probes, as Go does.
#: `TCP_KEEPALIVE` is the name of `TCP_KEEPIDLE` on macOS.
_PROBES = {"TCP_KEEPIDLE": 15, "TCP_KEEPALIVE": 15, "TCP_KEEPINTVL": 15, "TCP_KEEPCNT": 9}
KEEPALIVE_OPTIONS = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
    (socket.IPPROTO_TCP, getattr(socket, name), value)
    for name, value in _PROBES.items()
    if hasattr(socket, name)
]


def keep_alive(sock: socket.socket) -> None:
    """Turn on keepalive for a TCP socket that has none. A listener's connections inherit it."""
    if sock.type == socket.SOCK_STREAM and sock.family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):  # the peer may have left
            if not sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE):
                for option in KEEPALIVE_OPTIONS:
                    sock.setsockopt(*option)


def keep_all_sockets_alive() -> None:
    """Call `keep_alive` for every later socket of this process. Call it once.

    This wraps methods of `socket`, because the libraries of plugins (Apprise, boto3, lightkube and
    others) create their sockets without a way to configure them.
    """
    for name in ("connect", "connect_ex", "listen"):
        setattr(socket.socket, name, _with_keepalive(getattr(socket.socket, name)))


def _with_keepalive(method: Callable[..., object]) -> Callable[..., object]:
    @wraps(method)
    def prepared(sock: socket.socket, *arguments: object) -> object:
        keep_alive(sock)
        return method(sock, *arguments)

    return prepared


def set_peer_rules(context: ssl.SSLContext) -> ssl.SSLContext:
    """Make a TLS context accept the certificates that Consul accepts, and return the context.

    Go accepts an authority made by a plain `openssl req -x509`, which Python's default rejects, and
    an intermediate authority as the end of a chain.
    """
    flags = context.verify_flags
    context.verify_flags = flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    # Some distributions build Python without a minimum.
    if context.minimum_version == ssl.TLSVersion.MINIMUM_SUPPORTED:
        with suppress(ValueError):  # the context is for one fixed version
            context.minimum_version = ssl.TLSVersion.TLSv1_2
    return context


def _with_plain_setter(name: str) -> Any:
    return vars(ssl.SSLContext)[name].setter(vars(_ssl._SSLContext)[name].__set__)


class _PlainContext(ssl.SSLContext):
    """Python's own context, also after a plugin has replaced `ssl.SSLContext`.

    The replacement of `truststore` adds the system's authorities to every context, so a public
    certificate would pass `verify_incoming`. Python's setters look their class up by that name, and
    then recurse without end. So this class uses the setters of the C class.
    """

    options = _with_plain_setter("options")
    verify_flags = _with_plain_setter("verify_flags")
    verify_mode = _with_plain_setter("verify_mode")
    minimum_version = _with_plain_setter("minimum_version")
    maximum_version = _with_plain_setter("maximum_version")

    @property  # type: ignore[misc]
    @override
    def __class__(self) -> type[ssl.SSLContext]:  # type: ignore[override]
        """Let `isinstance(context, ssl.SSLContext)` stay true, which `start_tls` demands."""
        return ssl.SSLContext


def new_context(*, is_server: bool = False) -> ssl.SSLContext:
    """Return a TLS context with the rules of `set_peer_rules`, which trusts no authority yet."""
    protocol = ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT
    return set_peer_rules(_PlainContext(protocol))


def trusting_context(
    *, ca_file: str | None = None, ca_path: str | None = None, ca_pem: str | None = None
) -> ssl.SSLContext:
    """Return a client's TLS context that trusts the given authorities, or else the system's.

    Blocks to read files. Raises `OSError` if a file or `ca_pem` holds no certificate.
    """
    context = new_context()
    if ca_file or ca_path or ca_pem:
        # Python refuses any text that is not ASCII, also in the remarks around a certificate.
        ca_pem = ca_pem and (ca_pem.encode("ascii", "ignore").decode() or "?")
        context.load_verify_locations(ca_file or None, ca_path or None, ca_pem or None)
    else:
        _load_default_authorities(context)
    return context


class KeyHasPassphrase(OSError):
    """A private key cannot be used, because it is encrypted."""


def load_certificate(context: ssl.SSLContext, certificate: str, key: str | None) -> None:
    """Make a context show a certificate. `key` defaults to the same file.

    Blocks. Raises `OSError`, and never asks for a passphrase on the terminal.
    """

    def refuse() -> str:
        remedy = "remove it with `openssl pkey -in FILE -out NEW_FILE`"
        error = KeyHasPassphrase(f"the key in {key or certificate} has a passphrase; {remedy}")
        error.strerror = str(error)
        raise error

    context.load_cert_chain(certificate, key or None, password=refuse)


def _load_default_authorities(context: ssl.SSLContext) -> None:
    """Like `load_default_certs`, but ignores what a plugin has set in OpenSSL's variables."""
    names = ("SSL_CERT_FILE", "SSL_CERT_DIR")
    file, directory = map(start_state.environment().get, names)
    if (file, directory) == tuple(map(os.environ.get, names)):
        context.load_default_certs()
        return
    defaults = ssl.get_default_verify_paths()
    context.load_verify_locations(capath=directory or defaults.openssl_capath)
    with suppress(OSError):  # OpenSSL ignores a missing default too
        context.load_verify_locations(start_state.absolute(file or defaults.openssl_cafile))
