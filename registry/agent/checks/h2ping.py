"""HTTP/2 checks: passing if the server answers a PING frame (RFC 9113, section 6.7)."""

import asyncio
from functools import partial

from registry.agent.checks.base import BoundRunner, builtin_type
from registry.agent.checks.tcp import connect, dial_text
from registry.agent.outbound.overload import own_time
from registry.config import check_types
from registry.hooks import CheckResult
from registry.runtime.tasks import import_in_thread
from registry.values.catalog import CRITICAL, PASSING


class H2PingRunner(BoundRunner):
    """Connects, sends a PING and waits for its acknowledgement."""

    async def run(self) -> CheckResult:
        with own_time():
            await import_in_thread("registry.agent.outbound.http2")
        from registry.agent.outbound import http2

        address = str(self.definition.plugin_settings["h2ping"])
        tls = self.definition.h2ping_use_tls
        reader = asyncio.StreamReader()
        protocol = partial(asyncio.StreamReaderProtocol, reader)
        try:
            writer, _ = await connect(self, protocol, address, tls=tls, alpn="h2")
        except (OSError, ValueError) as error:
            text = dial_text(address, error)
            return CheckResult(CRITICAL, f"Failed to dial to {address}: {text}")
        try:
            await http2.ping(reader, writer)
        except (OSError, ValueError) as error:
            return CheckResult(CRITICAL, f"HTTP2 ping failed: {error}")
        finally:
            writer.close()
        return CheckResult(PASSING, "HTTP2 ping was successful")

    def timed_out(self, timeout_ns: int) -> CheckResult:
        return CheckResult(CRITICAL, "HTTP2 ping failed: context deadline exceeded")


CHECK_TYPE = builtin_type(check_types.H2PING, H2PingRunner, type_name="h2ping")
