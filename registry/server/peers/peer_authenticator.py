"""Checks that a Raft caller is the server that it claims to be.

Any program can open a connection and send "I am server X". Raft must not accept messages from it: a
single message with a huge term deposes a leader. So the server that accepts the connection (the
acceptor) asks the real X whether it has just dialled. It uses its own connection, to the address at
which it knows X:

    caller, "X"                       acceptor B                              X
    Hello(X, nonce) ────────────────> where is X? (gossip, configuration)
                                      vouch(nonce, B) ──────────────────────> dialled B with nonce?
                                      yes <──────────────────────────────────
                    <──────────────── Hello

The acceptor sends its Hello only after that, so the caller holds back its messages. X confirms only
to the acceptor that it dialled, so a server that was dialled by mistake cannot use the nonce
elsewhere. A copy of X's disk also sends X's id, and is refused as long as X itself answers.
"""

import asyncio
import logging
import secrets
from contextlib import suppress

import msgspec

from registry.calls.base import decode
from registry.errors import RegistryError
from registry.rpc.caller import RemoteClient
from registry.rpc.pool import Pool
from registry.rpc.stream import Hello
from registry.runtime.log_limiter import LogLimiter
from registry.server.peers.addresses import AddressBook

logger = logging.getLogger("registry.server.raft")

#: The RPC method that asks a server whether it has really opened a given connection.
METHOD = "raft.vouch"

#: How long to keep trying to verify a caller if the server that it claims to be is unreachable.
#: That server may have moved, and gossip will report its new address. The limit is shorter than the
#: caller's timeout, so that the caller receives the reason for a refusal.
IDENTIFY_LIMIT_S = 2.0

#: Pause before a server that could not be asked is asked again at the same address.
RETRY_S = 0.1

#: A nonce is kept this long after its connection has ended, because the peer's `VouchCall` may come
#: late.
_NONCE_GRACE_S = 5.0

#: Per period, each refused caller is logged once, up to `_LINES_MAX` lines in total.
_LINES_MAX, _PERIOD_S = 256, 3600.0


class VouchCall(msgspec.Struct, frozen=True, array_like=True):
    """The question: has the receiver dialled `acceptor` with this nonce?"""

    nonce: str
    acceptor: str


class Nonces:
    """The dialling side: the nonces of our connections, and the peer that each one is for."""

    def __init__(self) -> None:
        self._peers: dict[str, str] = {}

    def issue(self, peer: str) -> str:
        """Create a nonce for a new connection to `peer`."""
        nonce = secrets.token_hex(16)
        self._peers[nonce] = peer
        return nonce

    def expire(self, nonce: str) -> None:
        """Forget the nonce some time after its connection has ended or failed to open."""
        asyncio.get_running_loop().call_later(_NONCE_GRACE_S, self._peers.pop, nonce, None)

    async def vouch(self, caller: RemoteClient, body: bytes) -> bytes:
        """Tell a server whether we dialled it with this nonce: one byte for yes, none for no."""
        caller.validate_server()
        call = decode(body, VouchCall)
        return b"\x01" if self._peers.get(call.nonce) == call.acceptor else b""


class PeerAuthenticator:
    """Verifies the identity of servers that open a Raft connection to this server."""

    def __init__(self, server_id: str, addresses: AddressBook, pool: Pool) -> None:
        """`pool` provides the connections over which servers are asked."""
        self._server_id = server_id
        self._addresses = addresses
        self._pool = pool
        self._attempts: set[asyncio.Timeout] = set()
        self._log_limiter = LogLimiter(_LINES_MAX, _PERIOD_S)

    def addresses_changed(self) -> None:
        """Restart the pending identity checks now: an unreachable server may have a new address."""
        # Empty the set now: a timeout that is already expiring must not be rescheduled again.
        attempts, self._attempts = self._attempts, set()
        for attempt in attempts:
            attempt.reschedule(0)

    async def identify(self, hello: Hello, host: str) -> str:
        """Check whether the caller from `host` is the server named in `hello`.

        Returns "" if it is, else the reason for the refusal.
        """
        reason = await self._caller_error(hello, host)
        if reason:
            self._log(host, reason)
        return reason or ""

    async def _caller_error(self, hello: Hello, host: str) -> str | None:
        server_id = hello.server_id
        if server_id == self._server_id:
            return f"the caller from {host} has the id of this server: is it a copy of its disk?"
        has_dialled = None
        try:
            async with asyncio.timeout(IDENTIFY_LIMIT_S):
                while has_dialled is None:
                    has_dialled = await self._attempt(hello)
        except TimeoutError:
            address = self._addresses.address_of(server_id)
            where = f"does not answer at {address}" if address else "is not known here"
            name = self._addresses.name_of(server_id)
            return f"server {name!r} {where}, so the caller from {host} cannot be verified"
        if has_dialled:
            return None
        name = self._addresses.name_of(server_id)
        return (
            f"server {name!r} is at {self._addresses.address_of(server_id)} and did not call; "
            f"the caller from {host} has its id: is that a copy of its disk?"
        )

    async def _attempt(self, hello: Hello) -> bool | None:
        """Ask the server named in `hello` whether it has dialled us. None means no answer yet."""
        with suppress(TimeoutError):  # ended by addresses_changed()
            async with asyncio.timeout(None) as attempt:
                self._attempts.add(attempt)
                try:
                    has_dialled = await self._ask(hello)
                    if has_dialled is None:
                        await asyncio.sleep(RETRY_S)
                    return has_dialled
                finally:
                    self._attempts.discard(attempt)
        return None

    async def _ask(self, hello: Hello) -> bool | None:
        address = self._addresses.address_of(hello.server_id)
        if not address:
            return None
        self._pool.revive(address)  # the server seems to be up: a caller has used its id
        try:
            connection = await self._pool.connect(address)
            if connection.peer.server_id != hello.server_id:
                return None
            question = msgspec.msgpack.encode(VouchCall(hello.nonce, self._server_id))
            return bool(await connection.call(METHOD, question))
        except RegistryError as error:
            logger.debug("cannot ask a server about a caller: server=%s error=%s", address, error)
            return None

    def _log(self, host: str, reason: str) -> None:
        """Log each reason once: a refused caller retries every other second."""
        if self._log_limiter.allows((host, reason)):
            logger.warning("refused a raft connection: %s", reason)
