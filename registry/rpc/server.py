"""The accepting side: a listener, and a task for every received request.

A handler gets the caller and the request's body, and returns the body of the answer. If it raises
an error of `registry.errors`, the caller gets that error. It is cancelled when the caller cancels
the request or disconnects. If a peer does not read its answers, the server stops reading its
requests, so that neither side buffers without limit.

Without TLS or a gossip key, any host may connect. So callers get fair shares of connections, calls
and memory (`registry.runtime.fairness`). A connection that is verified to come from a server of the
cluster (`Identify`) has no limit. That server's other connections carry forwarded requests, and
share a separate budget: its *reserve*. All but the verified connections take turns at having their
input parsed, and are not read while they wait.

A connection in another protocol is handed to a plugin (`foreign`), or refused.
"""

import asyncio
import socket
from collections.abc import Container, Mapping
from functools import partial

from registry.errors import (
    ConfigError,
    LocalProtocolError,
)
from registry.rpc.acceptor import Acceptor, NoticeHandler, RpcHandler
from registry.rpc.other_protocols import ForeignSession
from registry.rpc.security import TlsPurpose
from registry.rpc.session import Session
from registry.runtime.listener import Listener
from registry.runtime.open_files import BACKLOG

#: How long a stopping server waits for open requests. Most take milliseconds. Blocking reads take
#: minutes, so they are cut off, and their callers retry on another server.
DRAIN_S = 0.5


class RpcServer(Acceptor[Session]):
    """The listener of one agent. Call `bind` first, then `run`."""

    _socket: socket.socket | None = None

    def serve(
        self,
        handlers: Mapping[str, RpcHandler],
        notices: Mapping[str, NoticeHandler] | None = None,
    ) -> None:
        """Register handlers by method name. Each method can have only one handler."""
        for method in [*handlers, *(notices or {})]:
            if method in self.handlers or method in self.notices:
                raise LocalProtocolError(f"{method} has a handler already")
        self.handlers.update(handlers)
        self.notices.update(notices or {})

    def bind(self, host: str, port: int) -> int:
        """Bind the port (0: any) and return it. Raises `ConfigError` if it is not available."""
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            self._socket = socket.create_server((host, port), family=family, backlog=BACKLOG)
        except (OSError, OverflowError) as error:
            reason = error.strerror if isinstance(error, OSError) else str(error)
            raise ConfigError(
                f"listen tcp {host}:{port}: bind: {(reason or '').lower()}"
            ) from error
        taken: int = self._socket.getsockname()[1]
        return taken

    async def run(self) -> None:
        """Serve until cancelled, then end all connections and cancel all handlers."""
        if self._socket is None:
            raise LocalProtocolError("bind first")
        per_address_max = self.settings.connections_per_address_max
        try:
            async with asyncio.TaskGroup() as tasks:
                self._tasks = tasks
                await self.security.wait_for_keys()
                listener = Listener(
                    "server",
                    self._socket,
                    partial(Session, self),
                    opening_per_address_max=lambda: per_address_max,
                    may_start_tls=self._may_start_tls,
                )
                try:
                    while True:
                        await asyncio.sleep(self.settings.silence_max_s / 2)
                        for session in self._all_sessions():
                            session.check()
                finally:
                    self._has_ended = True
                    listener.close()
                    self.close_all()
        finally:
            self._tasks = None
            self.close_port()

    def close_port(self) -> None:
        """Free the port. `run` does that too, unless it is cancelled before it has begun."""
        if self._socket is not None:
            self._socket.close()

    def _may_start_tls(self, received: bytes) -> bool:
        if self.security.rules.accepting is None:
            return False
        return not received or any(received[0] == purpose.value for purpose in TlsPurpose)

    def announce_end(self, reason: str) -> None:
        """Refuse new requests and connections with `reason`, but answer the open requests."""
        self.end_reason = reason
        for session in self._all_sessions():
            session.say_goodbye(reason)

    def check_hellos_again(self) -> None:
        """Run `hello_error` again for all connections, and end those that it now refuses."""
        for session in list(self._sessions):
            session.check_hellos_again()

    async def drain(self, limit_s: float = DRAIN_S) -> None:
        """Wait until all open requests are answered, but not longer than `limit_s`."""
        for session in self._sessions:
            session.start_waiting()
        answering = [task for session in self._sessions for task in session.answering.values()]
        if working := [*answering, *self.foreign.sessions.values()]:
            await asyncio.wait(working, timeout=limit_s)

    async def ping(self, agents: Container[tuple[str, str]], limit_s: float) -> list[str]:
        """Ping the connected agents in `agents`, and return the names of those that answer.

        Agents are matched by node name and IP address, because any caller can claim a name.
        """
        pings = {each.ping(): each.agent[0] for each in self._sessions if each.agent in agents}
        if pings:
            await asyncio.wait(pings, timeout=limit_s)
        return sorted({name for pong, name in pings.items() if pong.done()})

    def close_all(self) -> None:
        """End every connection at once."""
        for session in self._all_sessions():
            session.end()

    def _all_sessions(self) -> list[Session | ForeignSession]:
        return [*self._sessions, *self.foreign.sessions]

    @property
    def connections(self) -> int:
        return len(self._sessions)
