"""The calls of agents to servers. Each type is one request, and names the type of its answer.

    report = await backend.ask(AutopilotCall())

A new call needs a type here and a handler in `registry.server.build`; a feature has both in its own
folder. All that lies between is the same for all calls: a server answers itself or asks the leader,
a client agent asks a server, and `registry.server.datacenters` asks a server of another datacenter.

`hop` is 0 in a call from an agent, and 1 in a call that a server has forwarded to the leader. A
server answers a call with hop 1 itself or returns `NotLeader`, so a call is never forwarded in a
circle (R-67).
"""

from __future__ import annotations

import asyncio
import functools
import tempfile
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from types import NoneType
from typing import IO, Any, ClassVar, Final, Generic, Protocol, Self, TypeVar, get_args

import msgspec

from registry.acl.filtering import Filtered
from registry.acl.permissions import Permissions
from registry.errors import RegistryError, RemoteProtocolError, ServerTooOld
from registry.raft.membership import Seal
from registry.raft.messages import Segment
from registry.raft.shell.reports import LogStatus
from registry.rpc.stream import Hello
from registry.runtime.background import in_background
from registry.server.autopilot import AutopilotReport, Readiness, ReplicationSample
from registry.server.bootstrap import PeersAnswer
from registry.state.access import any_token, has_permission, needs, servers_only, validate_declared
from registry.state.backup.dump import StateDump
from registry.state.base import Command, Query, ReadOptions, ReadResult
from registry.state.catalog.coordinates import NodeCoordinate
from registry.state.kv import plain_value
from registry.state.machine import encode_command, encode_query
from registry.state.operator import AutopilotSettings
from registry.state.pages import Pages
from registry.state.results import decode_result
from registry.state.txn import value_writes
from registry.storage.store import Reader
from registry.values.gossip_keys import KeyOperation, PoolKeys
from registry.values.levels import NO_NEED, Need, need_of

WRITE, READ, READ_ON = "write", "read", "read-on"
WITH_TOKEN = "with-token"
DUMP_NEXT, DUMP_CLOSE = "dump-next", "dump-close"

#: Values above this size take some milliseconds to decode, so they are decoded in the background.
LONG_BYTES = 1 << 20

#: Extra time for reads that accept pages: their answers may be very long.
LONG_READ_S = 30.0

#: Time limit for fetching the whole state from the leader.
DUMP_LIMIT_S: Final = 600.0

#: Time limit for the members of both gossip pools of a large datacenter to answer.
KEYS_LIMIT_S: Final = 60.0

#: A state dump up to this size is kept in memory on its way, a larger one in a file.
_SPOOL_BYTES_MAX = 8 << 20
_PIECE_BYTES = 256 << 10

T = TypeVar("T")

encode = msgspec.msgpack.Encoder().encode


def decode(raw: bytes, kind: type[T]) -> T:
    """Decode a message. Raises `RemoteProtocolError` if it is malformed."""
    try:
        return msgspec.msgpack.decode(raw, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        name = getattr(kind, "__name__", kind)
        raise RemoteProtocolError(f"not a {name}: {error}") from error


class CallTarget(Protocol):
    """The target of calls: a connection to a server, or a relay to another datacenter."""

    async def call(self, method: str, body: bytes) -> bytes: ...


class TokenEnvelope(msgspec.Struct, frozen=True, array_like=True):
    """The body of `WITH_TOKEN`: a message and its token. A message without it is anonymous."""

    token: str
    method: str
    body: bytes


class _TokenTarget:
    def __init__(self, target: CallTarget, token: str) -> None:
        self._target, self._token = target, token

    async def call(self, method: str, body: bytes) -> bytes:
        return await self._target.call(WITH_TOKEN, encode(TokenEnvelope(self._token, method, body)))


def with_token(target: CallTarget, token: str) -> CallTarget:
    """Return a target that adds the token, if there is one, to each message."""
    return _TokenTarget(target, token) if token else target


def validate_receiver(server: Hello, need: Need) -> None:
    """Raise `ServerTooOld` unless the server that said this Hello has the level.

    Call it before a request is sent: an older server drops unknown fields without noticing.
    """
    if server.feature_level < need.level:
        raise ServerTooOld(server.node, need.level, need.name)


class Call(msgspec.Struct, Generic[T], frozen=True, array_like=True):
    """A request to a server. Its fields are the body of the message; `T` is the answer's type."""

    method: ClassVar[str]

    #: The feature level that introduced this call (`registry.state.level`).
    level: ClassVar[int] = 1

    #: Consul's name for the request, in metrics and logs. Only a call with a name counts against
    #: the server's rate limits: the others run the cluster, or let an operator repair it.
    rpc_name: ClassVar[str] = ""
    #: Whether it counts against the rate limit for writes instead of that for reads.
    is_write: ClassVar[bool] = False

    #: Whether an unknown token counts as one without permissions, instead of being refused.
    ignores_token: ClassVar[bool] = False

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        if "method" in vars(cls):
            validate_declared(cls, Call, "authorize")

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        """Raise `PermissionDenied` unless the token may ask this (`registry.state.access`)."""
        raise NotImplementedError

    def visible(self, permissions: Permissions, value: T) -> T:
        """The part of the answer that the token may see."""
        return value

    @property
    def need(self) -> Need:
        """The feature level that the receiver must have, for the call and all that it contains."""
        return need_of(self)

    @property
    def repeatable(self) -> bool:
        """Whether the call may be sent again after its answer was lost."""
        return True

    @property
    def takes_s(self) -> float:
        """Seconds that the answer may take, on top of the time limit of all calls."""
        return 0.0

    async def send(self, target: CallTarget) -> T:
        """Send the call and return the answer."""
        raw = await target.call(self.method, self.body())
        answer: T = _decode_answer(type(self), raw)
        return answer

    def body(self) -> bytes:
        return encode(self) if self.__struct_fields__ else b""

    @classmethod
    def from_body(cls, body: bytes) -> Self:
        """Decode a call. Raises `RemoteProtocolError` if it is malformed."""
        return decode(body, cls) if cls.__struct_fields__ else cls()


#: The function that answers each type of call on one server.
CallHandlers = Mapping[type[Call[Any]], Callable[[Any], Awaitable[Any]]]


class LeaderCall(Call[T], Generic[T], frozen=True, array_like=True):
    """A call that only the leader can answer. Other servers forward it."""

    #: How many fields a message must have. The default of `hop` makes all of them optional in
    #: Python, but an empty message must not transfer leadership.
    fields_min: ClassVar[int] = 1

    hop: int = 0

    @classmethod
    def from_body(cls, body: bytes) -> Self:
        call, count = decode(body, cls), len(decode(body, list[msgspec.Raw]))
        if count < cls.fields_min:
            raise RemoteProtocolError(
                f"not a {cls.__name__}: Expected `array` of at least length {cls.fields_min}, "
                f"got {count}"
            )
        return call


def encode_answer(answer: Any) -> bytes:
    """Encode the answer to a call. None is an empty body, and bytes are sent unchanged."""
    if answer is None:
        return b""
    return answer if isinstance(answer, bytes) else encode(answer)


def _decode_answer(kind: type[Call[Any]], raw: bytes) -> Any:
    wanted = _answer_type(kind)
    if wanted is NoneType:
        return None
    return raw if wanted is bytes else decode(raw, wanted)


@functools.cache
def _answer_type(kind: Any) -> Any:
    (base,) = kind.__orig_bases__  # such as Call[AutopilotReport]
    (found,) = get_args(base)
    return found


# Calls about the cluster


class ServerFacts(msgspec.Struct, frozen=True, array_like=True):
    """What a server knows about its cluster.

    Addresses are `ip:port` of RPC listeners; `leader_address` is "" if no leader is known. The
    configuration has ID, Node, Address, Leader, ProtocolVersion and Voter of each server.
    """

    leader_address: str
    peer_addresses: list[str]
    configuration_index: int
    configuration: list[dict[str, Any]]
    log: LogStatus = LogStatus()
    #: The autopilot settings of its files (None if hidden), and its default for `min_quorum`.
    autopilot: AutopilotSettings | None = None
    default_min_quorum: int = 0


class FactsCall(Call[ServerFacts], frozen=True, array_like=True):
    """Asks any server about the cluster."""

    method = "facts"
    authorize = any_token
    ignores_token = True

    def visible(self, permissions: Permissions, value: ServerFacts) -> ServerFacts:
        """The addresses are public. The configuration is for operators, and for snapshots."""
        # Not recorded: most callers only want the addresses.
        is_operator = permissions.observes or has_permission(permissions, "operator", "", "read")
        if is_operator or has_permission(permissions, "acl", "", "write"):
            return value
        return ServerFacts(
            value.leader_address,
            value.peer_addresses,
            value.configuration_index,
            configuration=[],
            log=value.log.public(),
        )


class RemoveCall(LeaderCall[None], frozen=True, array_like=True):
    """Removes a server from the Raft configuration.

    Raises `Rejected` for the last voter, and `ChangePending` if another change did not finish
    within the hold time. `comes_back`: a new server with the same id is waiting to join.
    """

    method = "remove-server"
    authorize = needs("operator", "write")
    repeatable = False
    fields_min = 2

    server_id: str = ""
    comes_back: bool = False


class LeavingCall(Call[bool], frozen=True, array_like=True):
    """Asks whether this is the server and it has requested its removal, which needs no token."""

    method = "leaving"
    authorize = any_token
    ignores_token = True

    server_id: str


class ServerTokenCall(Call[bytes], frozen=True, array_like=True):
    """Asks a server for the digest of its own token (`registry.server.access.server_tokens`)."""

    method = "server-token"
    authorize = any_token
    ignores_token = True


class TransferCall(LeaderCall[None], frozen=True, array_like=True):
    """Makes the leader transfer leadership to a server; with "" it chooses the best candidate.

    The answer comes after the old leader has stepped down. Raises `Rejected`, `TimedOut`.
    """

    method = "transfer-leader"
    authorize = needs("operator", "write")
    repeatable = False
    fields_min = 2

    server_id: str = ""


class MigrationReport(msgspec.Struct, frozen=True, array_like=True):
    former: Segment
    segment: Segment
    behind: list[str]  # names of the servers that have not confirmed their move


class MigrateCall(LeaderCall[MigrationReport], frozen=True, array_like=True):
    """Moves the log to an engine or to "raft", unless it is there. Raises `Rejected`."""

    method = "migrate"
    authorize = needs("operator", "write")
    takes_s = 60.0  # the time limits of its steps
    fields_min = 2

    to: str = ""


class SealCall(Call[None], frozen=True, array_like=True):
    """Makes a server read the log that its leader has prepared. Raises `EngineUnavailable`."""

    method = "raft.seal"
    authorize = any_token
    ignores_token = True

    seal: Seal
    only_confirm: bool = False  # the follower's question whether the seal is the leader's


class MovedCall(Call[None], frozen=True, array_like=True):
    """Returns once a server knows a leader in this segment of the log. Raises `TimedOut`."""

    method = "raft.moved"
    authorize = any_token
    ignores_token = True

    segment: Segment


class AutopilotCall(LeaderCall[AutopilotReport], frozen=True, array_like=True):
    """Asks for the health of all servers as the leader sees it.

    With `with_readiness`, the leader first asks each voter, which may take some seconds.
    """

    method = "autopilot"
    authorize = needs("operator", "read")

    with_readiness: bool = False


class ReadyCall(LeaderCall[str], frozen=True, array_like=True):
    """Asks why `ok-to-stop` would not count on a server; "" if it would.

    Without an id, the leader only confirms that it leads. The answer names no host or user.
    """

    method = "ready"
    authorize = any_token
    ignores_token = True

    server_id: str = ""


class ReplicationHistoryCall(LeaderCall[list[ReplicationSample]], frozen=True, array_like=True):
    """Asks how the log has advanced on each server in the last half hour of this leadership."""

    method = "replication-history"
    authorize = needs("operator", "read")


class ClusterHealth(msgspec.Struct, frozen=True, array_like=True):
    healthy: bool
    failure_tolerance: int


class HealthCall(Call[ClusterHealth], frozen=True, array_like=True):
    """A follower asks its leader for the metrics of autopilot. Raises `NotLeader`."""

    method = "raft.health"
    authorize = any_token
    ignores_token = True


class ReadinessCall(Call[Readiness], frozen=True, array_like=True):
    """Asks the server with this id whether it has the entry at `index`, and whom it reaches."""

    method = "raft.readiness"
    authorize = any_token
    ignores_token = True

    server_id: str
    index: int


class PeersCall(Call[PeersAnswer], frozen=True, array_like=True):
    """Asks a server whether it belongs to a cluster, and to which.

    With `confirmed`, a leader first confirms with a majority that it still leads.
    """

    method = "raft.peers"
    authorize = any_token
    ignores_token = True

    confirmed: bool = False

    def body(self) -> bytes:
        return encode(self.confirmed)

    @classmethod
    def from_body(cls, body: bytes) -> Self:
        return cls(decode(body, bool))


class KeysCall(Call[list[PoolKeys]], frozen=True, array_like=True):
    """An operation on a gossip key, for all gossip pools of a server. `key` is empty for a list.

    The answer is empty if gossip is not encrypted.
    """

    method = "gossip-keys"
    takes_s = KEYS_LIMIT_S

    operation: KeyOperation
    key: bytes = b""
    relay_factor: int = 0

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.validate(
            "keyring", "", "read" if self.operation is KeyOperation.LIST else "write"
        )


NO_ISSUER: Final = "the leader does not have auto_encrypt.allow_tls"


class IssuedCertificate(msgspec.Struct, frozen=True, array_like=True):
    """A certificate and that of its authority, as PEM text."""

    certificate: str
    authority: str
    lifetime_s: float


class CertificateCall(LeaderCall[IssuedCertificate], frozen=True, array_like=True):
    """Asks for the certificate of a client agent (`auto_encrypt`). Raises `Rejected`."""

    method = "certificate"

    node: str = ""
    public_key: str = ""
    dns_names: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()

    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        permissions.enforced.validate(
            "node", self.node, "write"
        )  # a certificate outlasts observe mode


class AuthorityCall(LeaderCall[str], frozen=True, array_like=True):
    """Asks for the certificate of the authority of `auto_encrypt`, which is created if missing."""

    method = "authority"
    authorize = any_token
    ignores_token = True


# Calls about other datacenters


class DatacenterServers(msgspec.Struct, frozen=True, array_like=True):
    """A datacenter and the network coordinates of its servers in the WAN pool."""

    name: str
    servers: tuple[NodeCoordinate, ...]


class DatacentersCall(Call[list[DatacenterServers]], frozen=True, array_like=True):
    """Asks for the datacenters that a server knows, nearest first; empty without a WAN pool."""

    rpc_name = "Catalog.ListDatacenters"
    method = "datacenters"
    authorize = any_token
    ignores_token = True


class RelayCall(Call[bytes], frozen=True, array_like=True):
    """A call that a server forwards to a server of another datacenter. Raises `NoPath`.

    `waits_ms` is how long the call itself may take there. If `repeatable` is false, the call is not
    sent to a second server when the first answer is lost.
    """

    method = "relay"
    authorize = any_token  # the other datacenter checks the token in `content`
    ignores_token = True

    datacenter: str
    relayed: str  # the method of the call itself
    content: bytes
    repeatable: bool
    waits_ms: int = 0
    #: That of the call itself. The relay must have this level too, or it might not check it.
    need: Need = NO_NEED

    @property
    def takes_s(self) -> float:
        return self.waits_ms / 1000

    def body(self) -> bytes:
        return encode(self if self.need != NO_NEED else msgspec.structs.astuple(self)[:-1])


class FireCall(Call[None], frozen=True, array_like=True):
    """A user event for all agents of the server's datacenter. `payload` is encoded as in gossip."""

    rpc_name, is_write = "Internal.EventFire", True
    method = "fire"
    authorize = needs("event", "write", "name")
    repeatable = False

    name: str
    payload: bytes


# Reads and writes of the replicated state


class WriteCall(msgspec.Struct, frozen=True, array_like=True):
    """The body of a `CommandCall`."""

    hop: int
    command: bytes


class CommandCall(LeaderCall[Any], frozen=True, kw_only=True):
    """Makes a server execute a command. The answer is the result of the command."""

    method = WRITE
    authorize = servers_only  # not used: the authorizer checks the command

    command: Command

    @property
    def repeatable(self) -> bool:
        return self.command.repeatable

    @property
    def takes_s(self) -> float:
        """Large values get a second more for each MiB."""
        size = sum([len(plain_value(each.value)) for each in value_writes(self.command)])
        return self.command.takes_s + (size >> 20)

    async def send(self, target: CallTarget) -> Any:
        body = encode(WriteCall(self.hop, encode_command(self.command)))
        return decode_result(type(self.command), await target.call(WRITE, body))


class ReadCall(msgspec.Struct, frozen=True, array_like=True):
    """The body of a `QueryCall`."""

    hop: int
    query: bytes
    options: ReadOptions


class ReadAnswer(msgspec.Struct, frozen=True, array_like=True):
    """A `ReadResult` with its value encoded.

    If `handle` is above 0, the value is long: the caller fetches its pages with `READ_ON`.
    """

    index: int
    known_leader: bool
    last_contact_ms: int
    mode: str
    value: bytes
    handle: int = 0
    filtered: Filtered = Filtered.NO


class ReadOnCall(msgspec.Struct, frozen=True, array_like=True):
    """Requests the next pages of a long answer. An empty answer marks the end."""

    handle: int


class QueryCall(LeaderCall[ReadResult], frozen=True, kw_only=True):
    """Makes a server answer a query. A blocking query waits on that server.

    If it has to be sent again, it waits only for the rest of its time.
    """

    method = READ
    authorize = servers_only  # not used: the authorizer checks the query

    query: Query
    options: ReadOptions
    asked_at_s: float = msgspec.field(default_factory=time.monotonic)

    @property
    def takes_s(self) -> float:
        waits_s = self.options.wait_ms / 1000 if self.options.min_index else 0.0
        return waits_s + (LONG_READ_S if self.options.takes_pages else 0.0)

    def options_left(self) -> ReadOptions:
        """The options with the rest of the waiting time."""
        passed_ms = int((time.monotonic() - self.asked_at_s) * 1000)
        return msgspec.structs.replace(
            self.options, wait_ms=max(0, self.options.wait_ms - passed_ms)
        )

    async def send(self, target: CallTarget) -> ReadResult:
        options = msgspec.structs.replace(self.options_left(), takes_pages=True)
        body = encode(ReadCall(self.hop, encode_query(self.query), options))
        answer = decode(await target.call(READ, body), ReadAnswer)
        kind = type(self.query)
        if answer.handle:
            pages = Pages(kind, await _fetch_pages(target, answer.handle))
            value = pages if self.options.takes_pages else await in_background(pages.read_all)
        elif len(answer.value) > LONG_BYTES:
            value = await in_background(lambda throttle: decode_result(kind, answer.value))
        else:
            value = decode_result(kind, answer.value)
        return ReadResult(
            index=answer.index,
            value=value,
            known_leader=answer.known_leader,
            last_contact_ms=answer.last_contact_ms,
            mode=answer.mode,
            filtered=answer.filtered,
        )


async def _fetch_pages(target: CallTarget, handle: int) -> list[bytes]:
    pieces: list[bytes] = []
    call = encode(ReadOnCall(handle))
    while part := decode(await target.call(READ_ON, call), list[bytes]):
        pieces += part
    return pieces


class DumpOpened(msgspec.Struct, frozen=True, array_like=True):
    handle: int
    index: int
    term: int


class DumpHandle(msgspec.Struct, frozen=True, array_like=True):
    handle: int


class DumpCall(LeaderCall[StateDump], frozen=True, array_like=True):
    """Asks for a dump of the leader's state, with all writes committed before the call."""

    method = "dump-open"
    authorize = needs("acl", "write")
    takes_s = DUMP_LIMIT_S

    async def send(self, target: CallTarget) -> StateDump:
        """Fetch the whole dump. Returns when all of it has arrived."""
        opened = decode(await target.call(self.method, self.body()), DumpOpened)
        handle = encode(DumpHandle(opened.handle))
        file: IO[bytes] = tempfile.SpooledTemporaryFile(_SPOOL_BYTES_MAX)  # noqa: SIM115
        try:
            try:
                while piece := await target.call(DUMP_NEXT, handle):
                    await asyncio.to_thread(file.write, piece)
            finally:
                with suppress(RegistryError):  # the server closes it with the connection anyway
                    await target.call(DUMP_CLOSE, handle)
        except BaseException:
            file.close()
            raise
        file.seek(0)
        pieces = iter(lambda: file.read(_PIECE_BYTES), b"")
        return StateDump(opened.index, opened.term, pieces, file.close)
