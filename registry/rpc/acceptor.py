"""What the connections of one listener share: handlers, budgets, and the rules for who may call."""

import asyncio
import logging
import socket
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Protocol

from registry.errors import (
    Rejected,
    UnknownMethod,
)
from registry.rpc.caller import RemoteClient
from registry.rpc.other_protocols import FindProtocol, ForeignCallers, ForeignSession
from registry.rpc.security import RpcSecurity
from registry.rpc.settings import CALLS_SCALE, RpcServerSettings
from registry.rpc.stream import Hello
from registry.runtime.fairness.budget import Budget
from registry.runtime.fairness.call_budget import QUEUED_BYTES_MAX, CallBudget
from registry.runtime.fairness.priority import Priority
from registry.runtime.listener import Accepted
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.pacing.input_slices import InputSlices
from registry.values.telemetry.publisher import Publisher
from registry.values.telemetry.recorder import Recorder

logger = logging.getLogger("registry.rpc")

#: Log each refused host once per period, and at most `REFUSAL_LINES_MAX` hosts.
REFUSAL_LINES_MAX, REFUSAL_PERIOD_S = 1000, 3600.0

#: A caller may be able to repeat a bug. Log each once a minute, and at most this many.
_BUG_LINES_MAX = 10

NOT_SERVED = (
    "caller speaks another protocol, which no plugin of this server serves; if it is a Consul"
    " agent, see `registry docs from-consul`"
)

RpcHandler = Callable[[RemoteClient, bytes], Awaitable[bytes]]
NoticeHandler = Callable[[RemoteClient, bytes], None]
#: Returns why a peer is refused, or "" if it is accepted.
HelloCheck = Callable[[Hello], str]
#: Checks that the caller at an IP address is the server that its Hello names. Returns why the
#: caller is refused, or "". It runs only for callers that sent a nonce, before we send our Hello.
Identify = Callable[[Hello, str], Awaitable[str]]
#: Returns the urgency and the kind of a request, given by method and body.
Classify = Callable[[str, bytes], tuple[Priority, str]]


class AcceptedSession(Protocol):
    """What the acceptor needs of a connection, to keep its address within the limits."""

    calls: CallBudget

    def use_reserve(self, calls: CallBudget) -> None: ...
    def end(self) -> None: ...


class Acceptor[Session: AcceptedSession]:
    """Admits the connections of one agent, and has what they need to answer requests."""

    def __init__(
        self,
        hello: Hello,
        recorder: Recorder,
        *,
        hello_error: HelloCheck,
        identify: Identify | None = None,
        classify: Classify = lambda method, body: (Priority.NORMAL, method),
        find_protocol: FindProtocol = lambda first_byte: None,
        settings: RpcServerSettings | None = None,
    ) -> None:
        self.hello = hello
        self.settings = settings or RpcServerSettings()
        self.security = self.settings.security or RpcSecurity.unprotected()
        self.handlers: dict[str, RpcHandler] = {}
        self.notices: dict[str, NoticeHandler] = {}
        self.count = recorder.count
        self.count_request = recorder.counter("rpc.request").add
        #: Verifies that a caller is the server it claims to be. With None, no caller is verified.
        self.identify = identify
        self.classify = classify
        #: The call budget that all client agents share. Each server has its own, in `_reserves`.
        self.calls = CallBudget(CALLS_SCALE)
        self.unfinished = Budget(self.settings.unfinished_bytes_max, "unfinished requests")
        self.waiting = Budget(
            QUEUED_BYTES_MAX + self.settings.unfinished_bytes_max, "waiting requests"
        )
        self.unsent = Budget(self.settings.unsent_bytes_max, "unread answers")
        self.input_slices = InputSlices()
        self.log_limiter = LogLimiter()
        self.hello_error = hello_error
        #: Publishes the node name and the IP address of each caller that is accepted.
        self.connected = Publisher[tuple[str, str]]()
        self._tasks: asyncio.TaskGroup | None = None
        self._sessions: dict[Session, None] = {}
        #: The sessions of each address that were accepted after their Hello, oldest first.
        self._welcomed: defaultdict[str, dict[Session, RemoteClient]] = defaultdict(dict)
        #: Server id -> IP address and separate call budget, for each verified server.
        self._reserves: dict[str, tuple[str, CallBudget]] = {}
        #: Hosts that were already logged as refused, each with the reason.
        self.refusal_log_limiter = LogLimiter(REFUSAL_LINES_MAX, REFUSAL_PERIOD_S)
        self.bug_log_limiter = LogLimiter(_BUG_LINES_MAX)
        self._find_protocol = find_protocol
        self.foreign = ForeignCallers(self.settings, self.security, self.log_refusal)
        self.end_reason = ""
        self._has_ended = False

    def validate_method(self, caller: RemoteClient, method: str) -> None:
        """Raise `Rejected` if a caller that has yet to get a certificate asks for anything else."""
        if caller.is_applicant and method not in self.settings.applicant_methods:
            raise Rejected("a caller without a certificate can only ask for one")

    def unknown_method(self, method: str) -> UnknownMethod:
        """Return the error for a method without a handler."""
        return UnknownMethod(
            f"unknown RPC method {method!r} on server {self.hello.node}: "
            "its plugins.disable has the feature, or it runs an older version"
        )

    def add_session(self, session: Session) -> bool:
        """Add a connection. Returns False if this server has ended."""
        if self._has_ended:  # the connection was accepted just before the server ended
            return False
        self._sessions[session] = None
        self.count("rpc.accept_conn")
        return True

    def give_away(self, accepted: Accepted, transport: asyncio.Transport, received: bytes) -> bool:
        """Hand the socket to a plugin, chosen by the first byte. Returns False if none takes it."""
        assert self._tasks is not None, "sessions end before the tasks do"
        if self.end_reason:
            return False
        if (protocol := self._find_protocol(received[0])) is None:
            self.log_refusal(accepted.peer[0], NOT_SERVED)
            return False
        try:
            original = transport.get_extra_info("socket")
            original.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock = original.dup()
        except OSError:  # the caller has left, or we are out of file descriptors
            return False
        sock.setblocking(False)
        ForeignSession(self.foreign, protocol, accepted, sock, received, self._tasks)
        return True

    def make_room(self, caller: RemoteClient) -> bool:
        """Return whether the caller's address may have one more connection.

        At the limit, a caller that claims to be a server evicts the oldest connection, preferably
        not a known server's. The claim may be false, but a server must connect before it can be
        verified.
        """
        others = self._welcomed.get(caller.address, {})
        if not 0 < self.settings.connections_per_address_max <= len(others):
            return True
        if self.log_limiter.allows():
            logger.warning("too many connections from one address: peer=%s", caller.address)
        oldest = min(others, key=lambda session: session.calls is not self.calls)
        if caller.hello.server_id:
            oldest.end()
        return bool(caller.hello.server_id)

    def welcome(self, session: Session, caller: RemoteClient) -> None:
        """Register an accepted caller. A verified server's connections get their own budget."""
        server_id = caller.hello.server_id
        sessions = {session: caller}
        if caller.is_identified:
            if self._reserves.get(server_id, ("",))[0] != caller.address:
                self._reserves[server_id] = caller.address, CallBudget(CALLS_SCALE)
            # The server's other connections may have opened before it was verified.
            sessions = self._welcomed.get(caller.address, {})
        else:
            self._welcomed[caller.address][session] = caller
        for each, its_caller in list(sessions.items()):
            address, reserve = self._reserves.get(its_caller.hello.server_id, ("", self.calls))
            if address == caller.address and its_caller.may_be_server:
                each.use_reserve(reserve)

    def log_refusal(self, host: str, reason: str) -> None:
        """Log a refused caller once per host and reason: agents call several times a second."""
        if self.refusal_log_limiter.allows((host, reason)):
            logger.warning("%s: peer=%s", reason, host)

    def remove_session(self, session: Session, address: str) -> None:
        del self._sessions[session]
        self._welcomed[address].pop(session, None)
        if not self._welcomed[address]:
            del self._welcomed[address]

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        assert self._tasks is not None, "sessions end before the tasks do"
        return self._tasks.create_task(work)
