"""The rules of the block `telemetry`, and the addresses of its receivers."""

from collections.abc import Iterator
from typing import Final

from registry.config.validation_report import KeyReport, KeyStatus
from registry.config.values import AgentConfig
from registry.values.catalog import PORT_MAX

UNIX: Final = "unix://"

_ADDRESSES = ("statsd_address", "statsite_address", "dogstatsd_addr")


def host_and_port(address: str) -> tuple[str, int]:
    """Split `host:port`. An empty host means this machine. Raises `OSError` for another form."""
    host, colon, port = address.removeprefix("udp://").rpartition(":")
    if not (
        colon and port.isascii() and port.isdigit() and len(port) < 6 and int(port) <= PORT_MAX
    ):
        raise OSError(f"{address!r} is not host:port")
    return host.removeprefix("[").removesuffix("]") or "127.0.0.1", int(port)


def telemetry_warnings(config: AgentConfig) -> Iterator[str | KeyReport]:
    telemetry = config.telemetry
    for rule in telemetry.prefix_filter:
        if rule[:1] not in ("+", "-"):
            yield f"telemetry.prefix_filter: {rule!r} is ignored: a rule must begin with + or -"
    for key in _ADDRESSES:
        if (address := getattr(telemetry, key)) and not address.startswith(UNIX):
            try:
                host_and_port(address)
            except OSError as error:
                yield KeyReport(KeyStatus.NO_EFFECT, f"telemetry.{key}", str(error))
