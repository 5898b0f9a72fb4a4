"""The settings in `plugins.settings.postgres`."""

import re
from typing import Annotated, NamedTuple, override
from urllib.parse import parse_qsl, unquote

import msgspec

from registry.hooks import Secret

VERIFYING_MODES = ("verify-ca", "verify-full")
_SSL_MODES = ("disable", "prefer", "require", *VERIFYING_MODES)

# We parse URLs ourselves, because the errors of urllib and asyncpg may quote the password.
_URL = r"postgres(?:ql)?://(?:([^:@/]*)(?::([^@]*))?@)?([^@/?]+)(?:/([^@/?]*))?(?:\?([^@]*))?"
_HOST = r"(?:\[([\w:.%]+)\]|([\w.%-]+))(?::([0-9]{1,5}))?"
_BAD_URL = "url must be postgresql://USER:PASSWORD@HOST:PORT/DATABASE, with %40 for any other @"


class Address(NamedTuple):
    host: str
    port: int

    @override
    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class DatabaseUrl(msgspec.Struct, frozen=True):
    """The parts of a URL; missing ones are empty."""

    hosts: tuple[Address, ...]
    user: str
    password: str
    database: str
    sslmode: str


def parse_url(url: str) -> DatabaseUrl:
    """Parse a URL. Raises `ValueError` with a text that has no part of the password."""
    if not (found := re.fullmatch(_URL, url)):
        raise ValueError(_BAD_URL)
    user, password, hosts, database, query = found.groups("")
    addresses = tuple(map(_parse_host, hosts.split(",")))
    parameters = dict(parse_qsl(query, keep_blank_values=True))
    sslmode = parameters.pop("sslmode", "")
    if parameters.pop("target_session_attrs", "primary") not in ("primary", "read-write"):
        raise ValueError("target_session_attrs must be primary or read-write, or left out")
    if parameters:
        raise ValueError(
            f"url takes only the parameter sslmode, not {next(iter(parameters))}; "
            "see the settings password, ca_file, cert_file and key_file"
        )
    if sslmode and sslmode not in _SSL_MODES:
        raise ValueError(f"sslmode must be one of {', '.join(_SSL_MODES)}")
    return DatabaseUrl(addresses, unquote(user), unquote(password), unquote(database), sslmode)


def _parse_host(text: str) -> Address:
    found = re.fullmatch(_HOST, text)
    if not found or not 0 < (port := int(found[3] or 5432)) < 1 << 16:
        raise ValueError(_BAD_URL)
    return Address(unquote(found[1] or found[2]), port)


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The plugin's settings. Without `url`, the plugin does nothing."""

    url: Annotated[str, Secret]
    password: Annotated[str, Secret] = ""
    schema: str = "public"
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""

    def __post_init__(self) -> None:
        if self.sslmode not in VERIFYING_MODES and (self.ca_file or self.cert_file):
            raise ValueError("ca_file and cert_file need sslmode verify-full or verify-ca")
        if self.sslmode == "verify-ca" and not self.ca_file:
            raise ValueError("sslmode verify-ca needs ca_file")
        if bool(self.cert_file) != bool(self.key_file):
            raise ValueError("cert_file and key_file must be set together")
        if not re.fullmatch(r"[a-z_][a-z0-9_]{0,62}", self.schema):
            raise ValueError("schema must be a name of lower-case letters, digits and underscores")
        url = parse_url(self.url)
        is_local = all(each.host.startswith("/") for each in url.hosts)
        if not (url.sslmode or self.ca_file or self.cert_file or is_local):
            raise ValueError(
                "url must say how the password is protected: add ?sslmode=verify-full, or set "
                "ca_file; for a database without TLS, add ?sslmode=disable"
            )

    @property
    def sslmode(self) -> str:
        default = "verify-full" if self.ca_file or self.cert_file else "prefer"
        return parse_url(self.url).sslmode or default
