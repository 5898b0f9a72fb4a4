"""UDP checks: critical if the host reports that the port is closed; no answer counts as passing.

The datagram contains the `body` of the definition.
"""

import asyncio
import socket

from registry.agent.checks.base import BoundRunner, builtin_type
from registry.agent.checks.tcp import dial_text, split_address
from registry.agent.outbound.dialer import family_of
from registry.config import check_types
from registry.hooks import CheckResult
from registry.values.catalog import CRITICAL, PASSING
from registry.values.definitions import CheckDefinition


class UdpRunner(BoundRunner):
    """Sends one datagram and waits for an answer until the check's timeout."""

    def __init__(self, definition: CheckDefinition) -> None:
        super().__init__(definition)
        self._address = str(definition.plugin_settings["udp"])
        self._body = definition.body.encode()
        self._is_sent = False

    async def run(self) -> CheckResult:
        self._is_sent = False
        try:
            host, port = split_address(self._address)
            address, *_ = await self.context.dialer.resolve(host)
            # Not `create_datagram_endpoint`: uvloop leaks its socket if it is cancelled, and does
            # not send an empty datagram.
            with socket.socket(family_of(address), socket.SOCK_DGRAM) as sock:
                sock.setblocking(False)
                # `getaddrinfo` keeps the zone of an IPv6 address. The flag avoids a DNS query.
                sock.connect(socket.getaddrinfo(address, port, flags=socket.AI_NUMERICHOST)[0][4])
                sock.send(self._body)
                self._is_sent = True
                await asyncio.get_running_loop().sock_recv(sock, 1)
        except (OSError, ValueError) as error:
            return CheckResult(CRITICAL, dial_text(self._address, error, "udp"))
        return self._success()

    def timed_out(self, timeout_ns: int) -> CheckResult:
        if self._is_sent:
            return self._success()
        return CheckResult(CRITICAL, f"dial udp {self._address}: i/o timeout")

    def _success(self) -> CheckResult:
        return CheckResult(PASSING, f"UDP connect {self._address}: Success")


CHECK_TYPE = builtin_type(check_types.UDP, UdpRunner, type_name="udp")
