"""Attacks on the server port, which servers and client agents use for RPC."""

import random
import socket
import struct
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from importlib import import_module
from itertools import permutations
from pkgutil import iter_modules
from typing import Any
from unittest.mock import Mock

import msgspec

from registry import calls
from registry.agent import plugin_calls
from registry.calls.base import Call, encode
from registry.calls.cluster import AutopilotCall, FactsCall, RemoveCall
from registry.calls.credentials import KeysCall
from registry.calls.datacenters import FireCall, RelayCall
from registry.calls.dumps import DUMP_NEXT, DumpCall, DumpHandle
from registry.calls.state import READ, WRITE, ReadCall, WriteCall
from registry.errors import RegistryError
from registry.features.acl import calls as acl_calls
from registry.features.acl import usage
from registry.features.external_checks import calls as prober_calls
from registry.features.leases import calls as lease_calls
from registry.features.queries import execution
from registry.raft import messages
from registry.raft.messages import Configuration, Entry, EntryKind, Peer, SnapshotMeta
from registry.rpc.stream import PREFACE, AnyFrame, Hello, Side, Stream, StreamPhase
from registry.server.digests import calls as digest_calls
from registry.server.endpoint import ServerCalls
from registry.server.peers.raft_transport import encode_message
from registry.server.secrets import calls as secrets_calls
from registry.state.base import ReadOptions
from registry.state.freeze import SetFreeze
from registry.state.machine import SCHEMA
from registry.testing.agent_cluster import rpc_address
from registry.testing.process import AgentProcess
from registry.values.encryption.gossip_keys import KeyOperation
from support.strangers import HOLD_S, HOME, Stranger, Target, dial, drain, many, push

TERMS = (0, 1, 1 << 40, (1 << 63) - 1)

GARBAGE = (b"", b"\xc1", b"\x90", b"\x80", b"\xff" * 64, b"\x91" * 5000, b"\xdd\xff\xff\xff\xff")

INTEGERS = (0, 1, -1, 2**31, 2**32, 2**53 + 1, 2**63 - 1, -(2**63), 2**64 - 1)
TEXTS = ("\x00", "\ufffe", "../../x", "a b\n=", "x" * 100_000)


class Caller:
    """One connection to a server, after the handshake."""

    def __init__(self, server: AgentProcess, hello: Hello, *, source: str = "") -> None:
        """Raises `OSError` if the server closes the connection."""
        self.socket = dial(server, "server", source=source)
        self.stream = Stream(Side.DIALLER, hello)
        try:
            self.socket.sendall(self.stream.data_to_send())
            while self.stream.phase is StreamPhase.OPENING:
                self._receive()
        except BaseException:
            self.socket.close()
            raise

    def _receive(self) -> list[AnyFrame]:
        data = self.socket.recv(1 << 16)
        if not data:
            raise ConnectionResetError("the server has ended the connection")
        return self.stream.receive(data)

    def tell(self, method: str, body: bytes) -> None:
        self.stream.notice(method, body)
        self.socket.sendall(self.stream.data_to_send())

    def ask(self, method: str, body: bytes) -> None:
        """Send a request without waiting for its answer."""
        self.stream.request(method, body)
        self.socket.sendall(self.stream.data_to_send())

    def __enter__(self) -> Caller:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def answers(self, *, seconds: float) -> None:
        """Wait until every request is answered, for at most this time."""
        until = time.monotonic() + seconds
        while self.stream.requests_open and (left := until - time.monotonic()) > 0:
            self.socket.settimeout(left)
            self._receive()


#: How a server rejects a caller: it closes the connection, or answers with an error.
ENDED = (OSError, RegistryError)


def client() -> Hello:
    return Hello("dc1", "stranger")


def greets_as_other_servers_elsewhere(target: Target) -> None:
    """Tell each server that every other server is now at the attacker's address."""
    with socket.create_server((HOME, 0)) as listener:
        listener.setblocking(False)
        address = f"{HOME}:{listener.getsockname()[1]}"
        callers = []
        for server, other in permutations(target.servers, 2):
            with suppress(*ENDED):
                hello = Hello("dc1", other.name, target.ids[other.name], address)
                callers.append(Caller(server, hello))
        time.sleep(HOLD_S)
        for caller in callers:
            caller.socket.close()


def greets_with_nonsense(target: Target) -> None:
    ids = list(target.ids.values())
    greetings = [
        Hello("", ""),
        Hello("dc2", "stranger"),
        Hello("d" * 3000, "n"),
        Hello("dc1", "n" * 100_000),
        Hello("dc1", "", ids[0], ""),
        Hello("dc1", "stranger", ids[0], "nonsense"),
        Hello("dc1", "stranger", ids[0], "0.0.0.0:0"),
        Hello("dc1", "stranger", "\x00", "127.0.0.1:1"),
        Hello("dc1", "stranger", format=0),
        Hello("dc1", "stranger", format=2**63),
    ]
    for server in target.servers:
        for hello in greetings:
            with suppress(*ENDED):
                Caller(server, hello).socket.close()


def speaks_raft(target: Target) -> None:
    """Send every Raft message in the name of every other server, with extreme terms and indexes."""
    for server, other in permutations(target.servers, 2):
        who = {"sender": target.ids[other.name], "receiver": target.ids[server.name]}
        hello = Hello("dc1", other.name, who["sender"], rpc_address(other))
        for receiver in (who["receiver"], "", "nobody"):
            with suppress(*ENDED), Caller(server, hello) as caller:
                for term in TERMS:
                    for message in raft_messages({**who, "receiver": receiver, "term": term}):
                        caller.tell("raft", encode_message(message))


def raft_messages(who: Mapping[str, Any]) -> Iterator[messages.AnyMessage]:
    """Yield every message type, including messages that request the log."""
    high = 1 << 50
    entry = Entry(high, high, EntryKind.CONFIGURATION, b"nonsense")
    evil = Configuration((Peer("evil", "127.0.0.1:1"),), 7)  # the same bytes in each replay
    for index in (0, 1, high):
        yield messages.VoteRequest(**who, last_index=index, last_term=high, transfer=True)
        yield messages.VoteRequest(**who, last_index=index, last_term=high, pre=True)
        yield messages.VoteReply(**who, granted=True)
        yield messages.AppendRequest(
            **who, prev_index=index, prev_term=0, entries=(entry,), commit_index=high
        )
        yield messages.AppendReply(**who, success=True, match_index=index, round=high)
        yield messages.AppendReply(**who, success=False, rejected_prev=index, conflict_index=1)
        yield messages.HeartbeatRequest(**who, commit_index=index, round=high)
        yield messages.HeartbeatReply(**who, round=high, last_index=index)
        meta = SnapshotMeta("evil", index, high, evil, size=10)
        yield messages.SnapshotChunk(**who, meta=meta, data=b"evil", done=True)
        yield messages.SnapshotReply(**who, snapshot_id="evil", offset=index)
    yield messages.TimeoutNow(**who)


def server_methods() -> list[str]:
    """The RPC methods of a server's endpoint."""
    core = [import_module(each.name) for each in iter_modules(calls.__path__, "registry.calls.")]
    of_features = acl_calls, usage, execution, prober_calls, lease_calls
    modules = (*core, digest_calls, secrets_calls, plugin_calls, *of_features)
    values = [value for module in modules for value in vars(module).values()]
    kinds = [each for each in values if isinstance(each, type) and hasattr(each, "method")]
    sent = [each for each in kinds if issubclass(each, Call)]
    return list(ServerCalls(Mock(), Mock(), Mock(), Mock(), Mock(), sent, Mock()).handlers())


METHODS = (*server_methods(), "raft", "", "no such method")


def calls_with_garbage(target: Target) -> None:
    """Call every method with invalid bodies, and with a huge one."""
    for server in target.servers:
        with suppress(*ENDED), Caller(server, client()) as caller:
            for method in METHODS:
                for body in GARBAGE:
                    caller.ask(method, body)
            caller.answers(seconds=2)
    for method in METHODS:
        with suppress(*ENDED), Caller(target.any_server(), client()) as caller:
            caller.ask(method, b"\xc4" + bytes(2 << 20))
            caller.answers(seconds=2)


def calls_with_extremes(target: Target) -> None:
    """Call methods with bodies of the right form but extreme values."""
    sent: list[Call[Any]] = [RemoveCall(hop, text) for hop in INTEGERS for text in TEXTS]
    sent += [AutopilotCall(hop) for hop in INTEGERS]
    sent += [DumpCall(0) for _ in range(20)]
    sent += [
        RelayCall(text, text, b"\xc1" * 100, True, number) for text in TEXTS for number in INTEGERS
    ]
    sent += [FireCall(text, b"x" * 5000) for text in TEXTS]
    sent += [KeysCall(KeyOperation.REMOVE, b"x" * size) for size in (0, 1, 16)]
    bodies: list[tuple[str, msgspec.Struct]] = [(call.method, call) for call in sent]
    bodies += [(DUMP_NEXT, DumpHandle(handle)) for handle in INTEGERS]
    for server in target.servers:
        with suppress(*ENDED), Caller(server, client()) as caller:
            for method, body in bodies:
                caller.ask(method, encode(body))
            caller.answers(seconds=2)


def writes_extremes(target: Target) -> None:
    """Write every command with extreme values, except the freeze, which stops all others."""
    with suppress(*ENDED), Caller(target.any_server(), client()) as caller:
        for kind in (each for each in SCHEMA.commands if each is not SetFreeze):
            for _ in range(6):
                caller.ask(WRITE, encode(WriteCall(0, extreme(target.rng, kind))))
        caller.answers(seconds=5)


def reads_extremes(target: Target) -> None:
    """Run every query with extreme values, some as blocking reads without an end."""
    with suppress(*ENDED), Caller(target.any_server(), client()) as caller:
        for kind in SCHEMA.queries:
            for number in (0, 2**63 - 1, -1):
                options = ReadOptions(min_index=number, wait_ms=number)
                call = ReadCall(0, extreme(target.rng, kind), options)
                with suppress(OverflowError):
                    caller.ask(READ, encode(call))
        caller.answers(seconds=0.5)


def extreme(rng: random.Random, kind: type[msgspec.Struct], *, is_small: bool = False) -> bytes:
    """Return an encoded value of this type with extreme fields. `is_small` limits lengths."""
    return msgspec.msgpack.encode(_drawn(rng, is_small, msgspec.inspect.type_info(kind), 0))


def _drawn(rng: random.Random, is_small: bool, kind: msgspec.inspect.Type, depth: int) -> Any:
    inspect = msgspec.inspect
    drawn = partial(_drawn, rng, is_small)
    length, keys_max, items_max = (600, 2, 2) if is_small else (100_000, 50, 20)
    if isinstance(kind, inspect.StructType):
        named = {field.encode_name: drawn(field.type, depth + 1) for field in kind.fields}
        tag = {kind.tag_field: kind.tag} if kind.tag_field else {}
        return list(named.values()) if kind.array_like else {**tag, **named}
    if isinstance(kind, inspect.UnionType):
        return drawn(rng.choice(kind.types), depth)
    if isinstance(kind, inspect.IntType):
        return rng.choice(INTEGERS)
    if isinstance(kind, inspect.FloatType):
        return rng.choice([0.0, -1.0, 1e308, float("inf"), float("nan")])
    if isinstance(kind, inspect.BoolType):
        return rng.random() < 0.5
    if isinstance(kind, inspect.StrType):  # never "", which means "all" in some commands
        return rng.choice(TEXTS)[:length] + str(rng.random())
    if isinstance(kind, inspect.BytesType):  # never b"", which is the prefix of all keys
        return b"\xff" + rng.randbytes(rng.choice([0, 10, length]))
    if isinstance(kind, inspect.EnumType):
        return rng.choice(list(kind.cls)).value
    if isinstance(kind, inspect.LiteralType):
        return rng.choice(kind.values)
    if depth > 6:
        return None
    if isinstance(kind, inspect.DictType):
        count = rng.choice([0, 1, keys_max])
        keys = [drawn(kind.key_type, depth + 1) for _ in range(count)]
        return {key: drawn(kind.value_type, depth + 1) for key in keys}
    if isinstance(kind, inspect.CollectionType | inspect.VarTupleType):
        count = rng.choice([0, 1, items_max])
        return [drawn(kind.item_type, depth + 1) for _ in range(count)]
    if isinstance(kind, inspect.TupleType):
        return [drawn(each, depth + 1) for each in kind.item_types]
    return None


def sends_half_a_frame(target: Target) -> None:
    """Send incomplete frames on many connections, and continue one byte at a time."""
    with many(target.any_server(), "server", 60) as connections:
        for number, each in enumerate(connections):
            push(each, PREFACE + struct.pack(">I", 4000) + b"\x96" * number, seconds=0.01)
        for _ in range(10):
            for each in connections:
                push(each, b"\x01", seconds=0.01)
            time.sleep(HOLD_S / 10)


def announces_gigabytes(target: Target) -> None:
    """Announce huge frames, before and after the handshake, and send what is accepted."""
    for length in (1 << 30, (1 << 32) - 1):
        with dial(target.any_server(), "server") as connection:
            push(connection, PREFACE + struct.pack(">I", length) + bytes(1 << 20))
        with suppress(*ENDED), Caller(target.any_server(), client()) as caller:
            push(caller.socket, struct.pack(">I", length) + bytes(1 << 20))
    with suppress(*ENDED), Caller(target.any_server(), client()) as caller:
        push(caller.socket, struct.pack(">I", 200 << 20) + bytes(100 << 20))


def opens_many_connections(target: Target) -> None:
    """Open many connections from one address, most of them silent."""
    with many(target.any_server(), "server", 300) as connections:
        for each in connections[:50]:
            push(each, b"GET / HTTP/1.1\r\n\r\n", seconds=0.01)


def never_reads(target: Target) -> None:
    """Request large results repeatedly without reading the answers."""
    with suppress(*ENDED), Caller(target.any_server(), client()) as caller:
        caller.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        caller.socket.settimeout(0.2)
        for _ in range(2000):
            caller.ask(FactsCall.method, b"")
        time.sleep(HOLD_S)


def speaks_another_protocol(target: Target) -> None:
    for line in (
        b"GET /v1/status/leader HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x02\x00",
        b"\x00" * 5000,
    ):
        with dial(target.any_server(), "server") as connection:
            push(connection, line)
            drain(connection, seconds=0.1)


STRANGERS: tuple[Stranger, ...] = (
    greets_as_other_servers_elsewhere,
    greets_with_nonsense,
    speaks_raft,
    calls_with_garbage,
    calls_with_extremes,
    writes_extremes,
    reads_extremes,
    sends_half_a_frame,
    announces_gigabytes,
    opens_many_connections,
    never_reads,
    speaks_another_protocol,
)
