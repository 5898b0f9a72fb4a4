"""Lets the servers that move from Consul tell each other what their logs contain.

They talk over the server port, with its usual encryption. They cannot use gossip yet, because
Consul's servers may still run in the pool.
"""

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import override
from urllib.parse import urlsplit

from registry.agent.encryption.rules import security_rules
from registry.agent.gossip.pool_settings import lan_settings
from registry.agent.roles.settings import network_settings
from registry.calls.base import decode, encode
from registry.calls.cluster import PeersCall
from registry.config.values import AgentConfig
from registry.errors import RegistryError, Rejected
from registry.features.from_consul.server.rules import Answer, Offer
from registry.membership.addresses import format_address
from registry.membership.shell.files import open_keyring
from registry.rpc.caller import RemoteClient
from registry.rpc.connection import dial
from registry.rpc.pool import hello_error
from registry.rpc.security import RpcSecurity
from registry.rpc.server import RpcServer
from registry.rpc.stream import Hello
from registry.runtime.tasks import task_group
from registry.server.cluster.bootstrap import ANSWER_TIMEOUT_S
from registry.state.level import announced_level
from registry.values.telemetry.recorder import NullRecorder

logger = logging.getLogger("registry.agent")

_METHOD = "from-consul.offer"


class _Listener(RpcServer):
    @override
    def log_refusal(self, host: str, reason: str) -> None:
        """Log a refused connection only at DEBUG.

        Refusals are expected, because Consul's agents keep connecting during a move. If one of our
        own servers is refused, that server logs the error.
        """
        logger.debug("%s: peer=%s", reason, host)


class LogExchange:
    def __init__(self, config: AgentConfig, own: Path, offer: Callable[[], Offer]) -> None:
        """`own` is the agent's directory. Raises `ConfigError`."""
        self._config = config
        self._offer = offer
        self._hello = Hello(
            config.datacenter, config.node_name, offer().server_id, feature_level=announced_level()
        )
        ring = open_keyring(lan_settings(config, offer().server_id, own, NullRecorder()), logger)
        keys = ring.keys if ring else ()
        self._security = RpcSecurity(security_rules(config), lambda: keys, tuple, asyncio.Event())
        self._security.keys_loaded.set()

    @asynccontextmanager
    async def answering(self) -> AsyncIterator[None]:
        """Answer the other servers during the block. Raises `ConfigError` if the port is in use."""
        settings = network_settings(self._config, "", self._security)
        server = _Listener(
            self._hello, NullRecorder(), hello_error=self._hello_error, settings=settings.rpc
        )
        server.serve({_METHOD: self._answer})
        server.bind(settings.bind_host, settings.port)
        async with task_group() as group:
            serving = group.create_task(server.run())
            await asyncio.sleep(0)  # let the task start, or cancelling it would not close the port
            yield
            serving.cancel()

    def _hello_error(self, hello: Hello) -> str:
        return hello_error(self._hello, hello) if hello.server_id else "it is moving from Consul"

    async def _answer(self, caller: RemoteClient, body: bytes) -> bytes:
        caller.validate_server()
        return encode(self._offer())

    async def ask(self, addresses: Collection[str]) -> dict[str, Answer]:
        return dict(zip(addresses, await asyncio.gather(*map(self._ask, addresses)), strict=True))

    async def _ask(self, address: str) -> Answer:
        try:
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                with closing(await dial(address, self._hello, security=self._security)) as server:
                    try:
                        return decode(await server.call(_METHOD, b""), Offer)
                    except Rejected:
                        return await PeersCall().send(server)
        except (RegistryError, TimeoutError) as error:
            return getattr(error, "reason", str(error)) or "no answer"

    async def configured_addresses(self) -> set[str]:
        """Resolve the hosts in `retry_join` and `start_join` to addresses with the server port.

        This finds a server whose address differs from Consul's log, as in a new container.
        """
        entries = (*self._config.retry_join, *self._config.start_join)
        return set().union(*await asyncio.gather(*map(self._resolve, entries)))

    async def _resolve(self, entry: str) -> set[str]:
        port = self._config.ports.server
        resolve = asyncio.get_running_loop().getaddrinfo
        try:
            host = urlsplit(f"//{entry}").hostname
            if not host or "=" in entry:  # a cloud provider's settings, not an address
                return set()
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                found = await resolve(host, port, type=socket.SOCK_STREAM)
        except OSError, ValueError:
            return set()
        return {format_address((str(each[4][0]), port)) for each in found}
