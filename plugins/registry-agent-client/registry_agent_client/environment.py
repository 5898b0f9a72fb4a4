"""How to reach the agent, from the same environment variables as the command line."""

import base64
import json
import os
import socket
import ssl
from contextlib import suppress
from pathlib import Path

import httpx

DEFAULT_ADDRESS = "127.0.0.1:8500"

#: The variable that names a JSON file of values. If it is set, the client uses no agent.
VALUES_FILE = "REGISTRY_VALUES_FILE"

#: Prefixes of environment variables; the first one found wins.
PREFIXES = ("REGISTRY_", "CONSUL_")

#: TCP keepalive as in the agent, so that a firewall does not forget an idle connection.
KEEPALIVE_OPTIONS = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
    (socket.IPPROTO_TCP, option, value)
    for name, value in (("IDLE", 15), ("ALIVE", 15), ("INTVL", 15), ("CNT", 9))
    if (option := getattr(socket, f"TCP_KEEP{name}", 0))
]


def variable(name: str) -> str:
    """Return `REGISTRY_<name>`, otherwise `CONSUL_<name>`, otherwise ""."""
    return next(filter(None, (os.environ.get(prefix + name) for prefix in PREFIXES)), "")


def url_host(address: str) -> str:
    """Return a host as it is written in a URL, where an IPv6 address needs brackets."""
    return f"[{address}]" if ":" in address else address


def parse_address(address: str) -> tuple[str, str | None]:
    """Return the base URL, and the path of the unix socket if there is one."""
    if address.startswith("unix://"):
        return "http://localhost", address.removeprefix("unix://")
    if "://" not in address:
        is_tls = variable("HTTP_SSL").lower() in ("1", "t", "true")
        address = f"{'https' if is_tls else 'http'}://{address}"
    with suppress(httpx.InvalidURL):
        url = httpx.URL(address)
        is_plain = not (url.userinfo or url.query or url.fragment)
        if url.scheme in ("http", "https") and url.host and (url.port or 0) < 65536 and is_plain:
            return str(url).rstrip("/"), None
    # The text leaves the address out, since it may contain a password.
    raise ValueError(
        "the agent's address (REGISTRY_HTTP_ADDR) must be host:port, http(s)://host:port[/prefix] "
        "or unix:///path"
    )


class Credentials:
    """The ACL token and basic authentication of requests. `token` overrides the environment."""

    def __init__(self, token: str, *, reads_file: bool = True) -> None:
        self._file = variable("HTTP_TOKEN_FILE") if reads_file and not token else ""
        self._token = _valid(token or self._read_file() or variable("HTTP_TOKEN"))
        self._user_and_password = variable("HTTP_AUTH")

    def token(self) -> str:
        """Return the token in the file, or the last known token if the file cannot be read.

        The file may be empty or missing while it is replaced, and a worker may have given up the
        privilege to read it.
        """
        with suppress(ValueError):
            self._token = _valid(self._read_file()) or self._token
        return self._token

    def headers(self, token: str) -> dict[str, str]:
        headers = {"X-Consul-Token": token} if token else {}
        if self._user_and_password:
            encoded = base64.b64encode(os.fsencode(self._user_and_password)).decode()
            headers["Authorization"] = f"Basic {encoded}"
        return headers

    def _read_file(self) -> str:
        try:
            return _file_text(self._file).strip() if self._file else ""
        except OSError as error:
            text = f"cannot read the token file {self._file}: {error.strerror}"
            raise ValueError(text) from error


def _file_text(path: str) -> str:
    """Return a file's text: UTF-8, or what its byte order mark says. Raises `OSError`."""
    data = Path(path).read_bytes()
    return data.decode(json.detect_encoding(data), "replace")


def _refuse_passphrase() -> str:
    raise OSError("the key has a passphrase; remove it with `openssl pkey`")


def _valid(token: str) -> str:
    if not (token.isascii() and token.isprintable()) or token != token.strip():
        raise ValueError("the ACL token contains invalid characters")
    return token


def tls_context(url: str) -> ssl.SSLContext:
    if not url.startswith("https:"):
        # Plain HTTP does not use the context, so load no CAs.
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    ca_file = variable("CACERT") or None
    ca_path = variable("CAPATH") or None
    try:
        context = ssl.create_default_context(cafile=ca_file, capath=ca_path)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the CA may be an intermediate
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # accept the same CAs on every Python
        context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)
        # Load each file ourselves: OpenSSL finds only files that are named by the hash of their
        # subject.
        for path in filter(Path.is_file, Path(ca_path).rglob("*")) if ca_path else ():
            with suppress(ssl.SSLError):  # not a certificate
                context.load_verify_locations(path)
        if certificate := variable("CLIENT_CERT"):
            context.load_cert_chain(
                certificate, variable("CLIENT_KEY") or None, password=_refuse_passphrase
            )
    except OSError as error:
        names = "REGISTRY_CACERT, REGISTRY_CAPATH, REGISTRY_CLIENT_CERT and REGISTRY_CLIENT_KEY"
        raise ValueError(f"cannot use the TLS files: {error}; check {names}") from error
    if variable("HTTP_SSL_VERIFY").lower() in ("0", "f", "false"):
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def scope() -> dict[str, str]:
    """Return the parameters for the namespace and the partition of Consul Enterprise."""
    names = {"ns": variable("NAMESPACE"), "partition": variable("PARTITION")}
    return {name: value for name, value in names.items() if value not in ("", "default")}
