"""The settings in `plugins.settings.docker`."""

import ipaddress
import re
from typing import Annotated

import msgspec

from registry.plugin_api import PORT_MAX

_HOST = re.compile(r"unix:///.+|tcp://(?:[\w.-]+|\[[0-9a-fA-F:]+\]):([0-9]{1,5})")
_VARIABLE = re.compile(r"SERVICE_[\w-]+")


class Settings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    #: Docker's API, written as in `DOCKER_HOST`.
    host: str
    #: Register each container's own address and ports, instead of its published ports.
    internal: bool = False
    #: With `internal`, the Docker network whose address is registered. By default, the container's
    #: first network in alphabetical order.
    network: str = ""
    #: The host's address. It is registered for ports that are published on all interfaces, and for
    #: containers in the host's network. By default, the address of the node.
    address: str = ""
    #: The environment variables that become metadata, such as `SERVICE_REGION`.
    meta_variables: tuple[str, ...] = ()
    #: How long a failed container stays listed as critical.
    keep_failed_s: Annotated[float, msgspec.Meta(ge=0, le=30 * 86_400)] = 3600.0

    def __post_init__(self) -> None:
        if not (match := _HOST.fullmatch(self.host)) or int(match[1] or 0) > PORT_MAX:
            raise ValueError("host must be like unix:///var/run/docker.sock or tcp://HOST:2375")
        if self.network and not self.internal:
            raise ValueError("network needs internal = true")
        if self.address and ipaddress.ip_address(self.address).is_unspecified:
            raise ValueError("address must be one address of the host")
        if not all(map(_VARIABLE.fullmatch, self.meta_variables)):
            raise ValueError("meta_variables must have full names, such as SERVICE_REGION")
