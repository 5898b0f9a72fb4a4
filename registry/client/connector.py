"""Connects `registry.client` to an agent: its address, the credentials, TLS and unix sockets."""

import base64
import http.client
import os
import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any, BinaryIO, NamedTuple, override
from urllib.parse import quote, urlsplit

from registry.client.outcomes import MAYBE_DONE, is_write
from registry.errors import ConfigError, InvalidText, Unavailable
from registry.redaction import INVALID_URL, redact_url
from registry.runtime.network_defaults import keep_alive, load_certificate, trusting_context
from registry.values.text.file_text import file_text

DEFAULT_ADDRESS = "http://127.0.0.1:8500"

#: Prefixes of environment variables; the first one found wins.
PREFIXES = ("REGISTRY_", "CONSUL_")


def environment(name: str, environ: Mapping[str, str] = os.environ) -> str:
    """The value of `REGISTRY_<name>`, otherwise of `CONSUL_<name>`, otherwise ""."""
    for prefix in PREFIXES:
        if value := environ.get(prefix + name):
            return value
    return ""


class AgentUnreachable(Unavailable):
    """The connection to the agent failed or broke; `reason` comes from the operating system."""

    def __init__(
        self, method: str, url: str, reason: str, *, refused: bool = False, lost_write: str = ""
    ) -> None:
        """`refused`: the host answered, but no program listens at the address."""
        self.refused = refused
        #: The path of the request if it was a write that may have taken effect; otherwise "".
        self.lost_write = lost_write
        self.url = url
        self.reason = reason
        doubt = f"; {MAYBE_DONE}" if lost_write else ""
        super().__init__(f'{method.capitalize()} "{url}": {reason}{doubt}')


class WriteInterrupted(KeyboardInterrupt):
    """Ctrl-C came after a write to the path `lost_write` was sent, and before its answer."""

    def __init__(self, lost_write: str) -> None:
        self.lost_write = lost_write
        super().__init__(MAYBE_DONE)


class Settings(NamedTuple):
    """The agent's address and how to connect to it. Empty fields are read from the environment."""

    address: str = ""  # host:port, http(s)://host:port/prefix or unix:///path
    token: str = ""
    token_file: str = ""
    ca_file: str = ""
    ca_path: str = ""
    client_cert: str = ""
    client_key: str = ""
    tls_server_name: str = ""
    datacenter: str = ""
    namespace: str = ""  # sent to the agent, although the agent does not support namespaces
    stale: bool = False


class Connector:
    """Sends requests to one agent. Raises `ConfigError` if the settings cannot be used."""

    def __init__(self, settings: Settings) -> None:
        address = settings.address or environment("HTTP_ADDR") or DEFAULT_ADDRESS
        self.url, self._unix = _parse_address(address)
        #: Like `url`, but it also tells one Unix socket from another.
        self.place = self._unix or self.url
        self._prefix = urlsplit(self.url).path
        self._settings = settings
        self._headers = _fixed_headers(settings)
        _validate_ca_files(settings)
        self.is_closed = False
        self._open: set[socket.socket] = set()

    def close(self) -> None:
        """Make all present and later requests raise `AgentUnreachable`. Any thread may call it."""
        self.is_closed = True
        for sock in list(self._open):
            with suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # beneath TLS, which another reads

    @contextmanager
    def send(
        self,
        method: str,
        target: str,
        timeout: float | None,
        body: bytes | BinaryIO | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Iterator[http.client.HTTPResponse]:
        """Yield the response on a new connection. Raises `AgentUnreachable`, even while reading."""
        with closing(self._connection(timeout)) as connection, ExitStack() as stack:
            lost_write = ""
            try:
                all_headers = {**self._headers, **(headers or {})}
                connection.connect()
                self._open.add(sock := connection.sock)
                stack.callback(self._open.discard, sock)
                if self.is_closed:
                    raise ConnectionAbortedError("the client is closed")
                lost_write = target.partition("?")[0] if is_write(method, target) else ""
                connection.request(method, self._prefix + target, body, all_headers)
                yield connection.getresponse()
            except (OSError, http.client.HTTPException) as error:
                raise self._unreachable(method, target, error, lost_write) from error
            except KeyboardInterrupt as error:
                if lost_write:
                    raise WriteInterrupted(lost_write) from error
                raise

    def _connection(self, timeout: float | None) -> http.client.HTTPConnection:
        if self._unix:
            return _UnixConnection(self._unix, timeout)
        parts = urlsplit(self.url)
        if parts.scheme == "https":
            return _TlsConnection(parts.netloc, timeout, self._settings)
        return _TcpConnection(parts.netloc, timeout=timeout)

    def _unreachable(
        self, method: str, target: str, error: Exception, lost_write: str
    ) -> AgentUnreachable:
        # In TLS 1.3, we learn only after sending that the agent has refused our certificate.
        if isinstance(error, ssl.SSLError) and "ALERT" in str(error):
            lost_write = ""
        reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
        if isinstance(error, ConnectionRefusedError | FileNotFoundError | PermissionError):
            place = f"unix {self._unix}" if self._unix else f"tcp {urlsplit(self.url).netloc}"
            reason = f"dial {place}: connect: {reason.lower()}"
        elif "certificate has expired" in reason or "CERTIFICATE_EXPIRED" in reason:
            reason += "; `registry rotate certificates` renews the certificates of `registry init`"
        # In error messages, a Unix socket's path takes the place of the host.
        url = f"http://{quote(self._unix, safe='')}" if self._unix else self.url
        refused = isinstance(error, ConnectionRefusedError)
        return AgentUnreachable(
            method, url + target, reason, refused=refused, lost_write=lost_write
        )


def _parse_address(address: str) -> tuple[str, str]:
    """Return `(base URL, Unix socket path or "")`. Raises `ConfigError` for a bad address.

    The path in an HTTP address is the prefix under which a reverse proxy serves the agent.
    """
    if address.startswith("unix://"):
        return "http://unix", address.removeprefix("unix://")
    scheme, separator, _ = address.partition("://")
    if not separator:
        scheme = "https" if environment("HTTP_SSL").lower() in ("1", "t", "true") else "http"
        address = f"{scheme}://{address}"
    elif scheme not in ("http", "https"):
        raise ConfigError(f"Unknown protocol scheme: {scheme}")
    redacted = redact_url(address)
    try:
        parts = urlsplit(address)
        port = parts.port
    except ValueError as error:
        raise ConfigError(f"invalid agent address: {redacted} ({INVALID_URL})") from error
    if not parts.hostname:
        raise ConfigError(
            f"invalid agent address: {redacted} (want host:port, http://, https:// or unix://)"
        )
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    port = port or (443 if parts.scheme == "https" else 80)
    prefix = quote(parts.path.rstrip("/"), safe="/%:@+=,;", errors="surrogateescape")
    return f"{parts.scheme}://{host}:{port}{prefix}", ""


def token_of(settings: Settings) -> str:
    """Return the token to send with requests, or "". Raises `ConfigError`.

    A setting beats a variable. Between two settings or two variables, the file wins.
    """
    token_file = settings.token_file or ("" if settings.token else environment("HTTP_TOKEN_FILE"))
    token = settings.token or environment("HTTP_TOKEN")
    if token_file:
        try:
            with open(token_file, "rb") as file:
                token = file_text(file.read()).strip() or token
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise ConfigError(f"Error loading token file: open {token_file}: {reason}") from error
        except InvalidText as error:
            raise ConfigError(f"Error loading token file: {token_file}: {error}") from error
    return token


def _fixed_headers(settings: Settings) -> dict[str, str]:
    headers = {}
    if token := token_of(settings):
        if not (token.isascii() and token.isprintable()):
            raise ConfigError("the ACL token contains invalid characters")
        headers["X-Consul-Token"] = token
    if credentials := environment("HTTP_AUTH"):
        headers["Authorization"] = "Basic " + base64.b64encode(os.fsencode(credentials)).decode()
    return headers


def _validate_ca_files(settings: Settings) -> None:
    """Raise `ConfigError` if the configured CA certificates are unreadable, even if not needed."""
    try:
        if ca_file := settings.ca_file or environment("CACERT"):
            with open(ca_file, "rb") as file:
                if b"-----BEGIN CERTIFICATE-----" not in file.read():
                    raise ConfigError(f"Error loading CA File: Couldn't parse PEM in: {ca_file}")
        elif ca_path := settings.ca_path or environment("CAPATH"):
            os.lstat(ca_path)
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        call = f"Error loading CA File: open {ca_file}" if ca_file else f"lstat {ca_path}"
        raise ConfigError(f"{call}: {reason}") from error


def _tls_context(settings: Settings) -> Any:
    ca_file = settings.ca_file or environment("CACERT") or None
    ca_path = settings.ca_path or environment("CAPATH") or None
    try:
        context = trusting_context(ca_file=ca_file, ca_path=ca_path)
        # Load each file ourselves: in a directory, OpenSSL finds only files with hashed names.
        for folder, _, names in os.walk(ca_path) if ca_path else ():
            for name in names:
                with suppress(ssl.SSLError):  # not a certificate
                    context.load_verify_locations(os.path.join(folder, name))
        if environment("HTTP_SSL_VERIFY").lower() in ("0", "f", "false"):
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        if certificate := settings.client_cert or environment("CLIENT_CERT"):
            key = settings.client_key or environment("CLIENT_KEY") or None
            load_certificate(context, certificate, key)
    except OSError as error:
        raise ConfigError(f"TLS files cannot be used: {error}") from error
    return context


class _TcpConnection(http.client.HTTPConnection):
    @override
    def connect(self) -> None:
        super().connect()
        keep_alive(self.sock)


class _TlsConnection(http.client.HTTPSConnection):
    """An HTTPS connection that can verify the certificate against a name other than the host."""

    def __init__(self, address: str, timeout: float | None, settings: Settings) -> None:
        self._tls = _tls_context(settings)
        self._expected_name = settings.tls_server_name or environment("TLS_SERVER_NAME")
        super().__init__(address, timeout=timeout, context=self._tls)

    @override
    def connect(self) -> None:
        http.client.HTTPConnection.connect(self)
        keep_alive(self.sock)
        name = self._expected_name or self.host
        self.sock = self._tls.wrap_socket(self.sock, server_hostname=name)


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: str, timeout: float | None) -> None:
        super().__init__("localhost", timeout=timeout)
        self._path = path

    @override
    def connect(self) -> None:
        if not hasattr(socket, "AF_UNIX"):
            raise OSError("unix sockets are not supported on this platform")
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)
