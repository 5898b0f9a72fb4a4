"""Sends the metrics to statsd (UDP), statsite (TCP) and DogStatsD (UDP or a unix socket).

Nothing is queued. While a receiver is absent or slow, its metrics are lost, and the agent connects
again after a pause. Each connection resolves the name anew.
"""

import asyncio
import logging
import math
import socket
from collections.abc import Iterator

import msgspec

from registry.agent.telemetry.metrics import INTERVAL_S, Metrics
from registry.agent.telemetry.statsd_lines import DogStatsdLines, StatsdLines, packets
from registry.config.telemetry import UNIX, host_and_port
from registry.config.values import Telemetry
from registry.runtime import start_state
from registry.runtime.log_limiter import LogLimiter

logger = logging.getLogger("registry.agent")

#: Pause between two flushes, and after a failure. Gauges are sent once per interval.
FLUSH_S = 1.0

#: Time limit for a connection, and for one flush.
SEND_S = 5.0

#: A UDP socket is replaced after this time: it does not notice that a name has a new address.
RESOLVE_S = 60.0

#: Fits into one Ethernet frame, also with IPv6 or a tunnel.
PACKET_BYTES_MAX = 1400


class StatsdSink(msgspec.Struct):
    """One receiver. `key` is its name in the configuration."""

    key: str
    address: str
    kind: socket.SocketKind
    lines: StatsdLines
    metrics: Metrics

    async def run(self) -> None:
        """Send until cancelled."""
        log_limiter = LogLimiter(period_s=RESOLVE_S, clock=asyncio.get_running_loop().time)
        while True:
            try:
                async with asyncio.timeout(SEND_S):
                    connection = await self._connect()
                with connection:
                    await self._send_to(connection)
            except (OSError, UnicodeError) as error:  # UnicodeError: invalid host name
                if log_limiter.allows():
                    text = "cannot send metrics, will try again: %s=%s error=%s"
                    logger.warning(text, self.key, self.address, str(error) or "timed out")
                # Pause longer after a timeout: the name lookup may still hold one of the few
                # resolver threads.
                await asyncio.sleep(RESOLVE_S / 2 if isinstance(error, TimeoutError) else FLUSH_S)

    async def _connect(self) -> socket.socket:
        loop = asyncio.get_running_loop()
        if self.address.startswith(UNIX):
            path = start_state.socket_path(self.address.removeprefix(UNIX))
            return await _connected(socket.AF_UNIX, self.kind, path)
        found = await loop.getaddrinfo(*host_and_port(self.address), type=self.kind)
        # Prefer IPv4, because most receivers listen only on IPv4. With UDP we cannot detect a wrong
        # choice and fall back.
        *others, last = sorted(found, key=lambda each: each[0] != socket.AF_INET)
        for family, _, _, _, address in others:
            try:
                return await _connected(family, self.kind, address)
            except OSError as error:
                logger.debug(
                    "cannot reach a receiver of metrics: address=%s error=%s", address, error
                )
        return await _connected(last[0], self.kind, last[4])

    async def _send_to(self, connection: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        flush = 0
        flushes = RESOLVE_S / FLUSH_S if self.kind == socket.SOCK_DGRAM else math.inf
        while flush < flushes:
            lines: list[str] = []
            if flush % round(INTERVAL_S / FLUSH_S) == 0:
                await self.metrics.refresh()
                lines += self.lines.gauges()
            lines += self.lines.news()
            async with asyncio.timeout(SEND_S):
                for packet in packets(lines, PACKET_BYTES_MAX):
                    await loop.sock_sendall(connection, packet)
            flush += 1
            await asyncio.sleep(FLUSH_S)


async def _connected(
    family: int, kind: socket.SocketKind, address: str | tuple[object, ...]
) -> socket.socket:
    connection = socket.socket(family, kind)
    try:
        connection.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connection, address)
    except BaseException:
        connection.close()
        raise
    return connection


def configured_sinks(telemetry: Telemetry, metrics: Metrics) -> Iterator[StatsdSink]:
    for key, kind, lines in (
        ("statsd_address", socket.SOCK_DGRAM, StatsdLines(metrics)),
        ("statsite_address", socket.SOCK_STREAM, StatsdLines(metrics)),
        ("dogstatsd_addr", socket.SOCK_DGRAM, DogStatsdLines(metrics, telemetry.dogstatsd_tags)),
    ):
        if address := getattr(telemetry, key):
            yield StatsdSink(key, address, kind, lines, metrics)
