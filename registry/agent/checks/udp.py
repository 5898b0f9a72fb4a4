"""UDP checks: critical if the host reports that the port is closed; no answer counts as passing.

The datagram contains the `body` of the definition.
"""

from __future__ import annotations

import asyncio
import socket

from registry.agent.checks.tcp import dial_text, split_address
from registry.config import check_types
from registry.config.definitions import CheckDefinition
from registry.hooks import CheckResult
from registry.values.catalog import CRITICAL, PASSING


class UdpRunner:
    """Sends one datagram and waits for an answer until the check's timeout."""

    def __init__(self, definition: CheckDefinition) -> None:
        self._address, self._body = str(definition.plugin_settings["udp"]), definition.body.encode()
        self._is_sent = False

    async def run(self) -> CheckResult:
        self._is_sent = False
        try:
            loop = asyncio.get_running_loop()
            found = await loop.getaddrinfo(*split_address(self._address), type=socket.SOCK_DGRAM)
            family, kind, protocol, _, address = found[0]
            # Not `create_datagram_endpoint`: uvloop leaks its socket if it is cancelled, and does
            # not send an empty datagram.
            with socket.socket(family, kind, protocol) as sock:
                sock.setblocking(False)
                sock.connect(address)
                sock.send(self._body)
                self._is_sent = True
                await loop.sock_recv(sock, 1)
        except (OSError, ValueError) as error:
            return CheckResult(CRITICAL, dial_text(self._address, error, "udp"))
        return self._success()

    def timed_out(self, timeout_ns: int) -> CheckResult:
        if self._is_sent:
            return self._success()
        return CheckResult(CRITICAL, f"dial udp {self._address}: i/o timeout")

    def _success(self) -> CheckResult:
        return CheckResult(PASSING, f"UDP connect {self._address}: Success")


CHECK_TYPE = check_types.UDP.run_by(UdpRunner, type_name="udp")
