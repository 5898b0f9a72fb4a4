"""UDP checks: critical if the host reports that the port is closed; no answer counts as passing.

The datagram contains the `body` of the definition.
"""

from __future__ import annotations

import asyncio

from registry.agent.checks.tcp import dial_text, split_address
from registry.config import check_types
from registry.config.definitions import CheckDefinition
from registry.hooks import CheckResult
from registry.values.catalog import CRITICAL, PASSING


class _Answer(asyncio.DatagramProtocol):
    """Completes `came` on the first datagram, or with the error that the network reports."""

    def __init__(self) -> None:
        self.came: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def datagram_received(self, data: bytes, address: object) -> None:
        if not self.came.done():
            self.came.set_result(None)

    def error_received(self, problem: Exception) -> None:
        if not self.came.done():
            self.came.set_exception(problem)


class UdpRunner:
    """Sends one datagram and waits for an answer until the check's timeout."""

    def __init__(self, definition: CheckDefinition) -> None:
        self._address, self._body = str(definition.plugin_settings["udp"]), definition.body.encode()
        self._is_sent = False

    async def run(self) -> CheckResult:
        self._is_sent = False
        try:
            address = split_address(self._address)
            loop = asyncio.get_running_loop()
            transport, answer = await loop.create_datagram_endpoint(_Answer, remote_addr=address)
            try:
                transport.sendto(self._body)
                self._is_sent = True
                await answer.came
            finally:
                transport.close()
        except (OSError, ValueError) as problem:
            return CheckResult(CRITICAL, dial_text(self._address, problem, "udp"))
        return self._success()

    def timed_out(self, timeout_ns: int) -> CheckResult:
        if self._is_sent:
            return self._success()
        return CheckResult(CRITICAL, f"dial udp {self._address}: i/o timeout")

    def _success(self) -> CheckResult:
        return CheckResult(PASSING, f"UDP connect {self._address}: Success")


CHECK_TYPE = check_types.UDP.run_by(UdpRunner, type_name="udp")
