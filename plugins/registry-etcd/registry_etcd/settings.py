"""The settings in `plugins.settings.etcd`."""

import re
from typing import Annotated

import msgspec

from registry.hooks import Secret

_ENDPOINT = re.compile(r"https?://(?:[\w.-]+|\[[0-9a-fA-F:.]+\]):(?P<port>[0-9]{1,5})/?")


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The plugin's settings. Without `endpoints`, the plugin does nothing."""

    endpoints: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
    prefix: str = "/registry-log/"  # Kubernetes owns /registry/
    user: str = ""
    password: Annotated[str, Secret] = ""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    compact: bool = True

    def __post_init__(self) -> None:
        for endpoint in self.endpoints:
            found = _ENDPOINT.fullmatch(endpoint)
            if not found or not 0 < int(found["port"]) < 65536:
                raise ValueError("each of the endpoints must be http(s)://HOST:PORT")
            if endpoint.startswith("https:") != self.uses_tls:
                raise ValueError("endpoints must not mix http and https")
        if bool(self.user) != bool(self.password):
            raise ValueError("user and password must be set together")
        if bool(self.cert_file) != bool(self.key_file):
            raise ValueError("cert_file and key_file must be set together")
        if (self.ca_file or self.cert_file) and not self.uses_tls:
            raise ValueError("ca_file and cert_file need endpoints with https")

    @property
    def uses_tls(self) -> bool:
        return self.endpoints[0].startswith("https:")
