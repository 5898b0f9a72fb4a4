"""Several Serf cores in one process, on a simplified lower layer.

Every broadcast reaches all other nodes every 200 ms of virtual time, and a node's death is detected
when the test says so. So transcripts show the behaviour of the Serf layer alone: the output of a
command is the output of the cores.
"""

import random
from base64 import b64decode
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar

import msgspec

from registry.membership.addresses import Address
from registry.membership.interfaces import LogNotice
from registry.membership.serf import key_queries
from registry.membership.serf.config import SerfConfig
from registry.membership.serf.context import MemberPhase, SerfContext
from registry.membership.serf.core import SerfCore
from registry.membership.serf.messages import KeyResponse, decode, encode_tags
from registry.membership.serf.queries import NewQuery
from registry.membership.serf.values import (
    Deliver,
    Left,
    MemberEvent,
    PersistKeyring,
    QueryAnswer,
    QueryClosed,
    QueryEvent,
    SerfOutput,
    UserEvent,
)
from registry.membership.settings import PoolSettings
from registry.membership.swim.crypto import Keyring
from registry.membership.swim.wire import SwimNode
from registry.values.members import Member

GOSSIP_INTERVAL_MS = 200
PACKET_BYTES = 1400
MESSAGE_OVERHEAD = 3


@dataclass(slots=True)
class Node:
    """One core, and the lower layer below it; `knows` has the names of the nodes it sees alive."""

    pool: SerfPool
    node: SwimNode
    core: SerfCore = field(init=False)
    knows: set[str] = field(default_factory=set)
    is_up: bool = True

    @property
    def name(self) -> str:
        return self.node.name

    # SwimLayer.

    @property
    def incarnation(self) -> int:
        return 1

    @property
    def has_hearers(self) -> bool:
        return bool(self.knows - {self.name})

    def send_user(self, address: Address, data: bytes) -> None:
        self.pool.mail.append((address, data))

    def reconnect(self, name: str, address: Address) -> None:
        self.pool.sync(self, self.pool.at(address))

    def leave(self) -> None:
        self.pool.bury(self)
        self.core.leaving.swim_left()

    def update_meta(self, meta: bytes) -> None:
        self.node = msgspec.structs.replace(self.node, meta=meta)
        for other in self.pool.up():
            if self.name in other.knows:
                other.core.node_updated(self.node)

    def expel(self, name: str) -> None:
        raise NotImplementedError("these members name no cluster")

    def forget(self, name: str) -> None:
        self.knows.discard(name)


class SerfPool:
    """The nodes by name, on one clock."""

    def __init__(self, config: SerfConfig, seed: int = 1) -> None:
        self.now_ms = 0
        self.persists_keyring = False
        self.nodes: dict[str, Node] = {}
        self.mail: list[tuple[Address, bytes]] = []
        self.heard: list[str] = []
        self.questions: dict[str, QueryEvent] = {}
        self._config = config
        self._rng = random.Random(seed)

    def start(self, name: str, tags: dict[str, str], *, keys: Sequence[bytes] = ()) -> Node:
        """Start a node that knows no other.

        A node of the same name is replaced, as in a restart.
        """
        address = ("10.0.0.1", 8000 + len(self.nodes))
        node = Node(self, SwimNode(name, address, encode_tags(tags)))
        settings = PoolSettings(
            name=name,
            tags=tags,
            bind=address,
            serf=self._config,
            keyring_file=Path("unused") if self.persists_keyring else None,
        )
        rng = random.Random(self._rng.random())
        ring = Keyring(keys) if keys else None
        node.core = SerfCore(SerfContext(settings, address, node, rng, self.now_ms, ring))
        self.nodes[name] = node
        self._hear_alive(node, node)
        return node

    def up(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.is_up]

    def at(self, address: Address) -> Node | None:
        found = (node for node in self.up() if node.node.address == address)
        return next(found, None)

    def join(self, node: Node, other: Node) -> None:
        self.sync(node, other)
        node.core.intents.announce_join()

    def sync(self, node: Node, other: Node | None) -> None:
        """Exchange states (push/pull): afterwards both nodes know what either knew before."""
        if other is None:
            return
        states = [one.core.local_state(join=True) for one in (node, other)]
        known = (node.knows | other.knows) & {one.name for one in self.up()}
        for one in sorted(known):
            for hearer in self.up():
                if hearer.knows & known:
                    self._hear_alive(hearer, self.nodes[one])
        list(other.core.merge_remote_state(states[0], join=True))
        list(node.core.merge_remote_state(states[1], join=True))

    def _hear_alive(self, hearer: Node, subject: Node) -> None:
        if subject.name not in hearer.knows:
            hearer.knows.add(subject.name)
            hearer.core.node_joined(subject.node)

    def bury(self, node: Node) -> None:
        """Report the death of a node to every node that knew it."""
        for other in self.up():
            if node.name in other.knows:
                other.knows.discard(node.name)
                other.core.node_left(node.node)

    def run(self, duration_ms: int) -> None:
        """Advance the virtual time."""
        until_ms = self.now_ms + duration_ms
        while self.now_ms < until_ms:
            self.now_ms += GOSSIP_INTERVAL_MS
            for node in self.up():
                node.core.at(self.now_ms)
                node.core.advance()
            self._gossip()
            self._deliver_mail()
            self._listen()

    def _gossip(self) -> None:
        for node in self.up():
            for data in node.core.broadcasts(PACKET_BYTES, MESSAGE_OVERHEAD):
                for other in self.up():
                    if other is not node and other.name in node.knows:
                        other.core.message_received(data)

    def _deliver_mail(self) -> None:
        while self.mail:
            address, data = self.mail.pop(0)
            node = self.at(address)
            if node is not None:
                node.core.message_received(data)

    def _listen(self) -> None:
        for name, node in list(self.nodes.items()):
            for output in node.core.take_output():
                self._hear(name, node, output)

    def _hear(self, name: str, node: Node, output: SerfOutput) -> None:
        if isinstance(output, Left):
            node.is_up = False
        if isinstance(output, Deliver) and isinstance(output.event, QueryEvent):
            self.questions[name] = output.event
        if node.is_up or node.core.phase is MemberPhase.LEFT:
            line = describe(output)
            if line:
                self.heard.append(f"{name}: {line}")


def describe(output: SerfOutput) -> str:
    """Return one line of a transcript, or "" if the output is not relevant."""
    return _WORDS[type(output)](output) if type(output) in _WORDS else ""


def _event(output: Deliver) -> str:
    event = output.event
    if isinstance(event, MemberEvent):
        return f"{event.kind.value} {event.member.name}"
    if isinstance(event, UserEvent):
        return f"event {event.name} payload={event.payload.decode()} time={event.l_time}"
    return f"query {event.name} from={event.source}"


def _answer(output: QueryAnswer) -> str:
    if output.is_ack:
        return f"ack from={output.node}"
    return f"answer {_payload(output.payload)} from={output.node}"


def _payload(payload: bytes) -> str:
    if payload[:1] != b"\x08":
        return payload.decode()
    response = decode(payload)
    assert isinstance(response, KeyResponse)
    if response.keys:
        return "keys=" + "".join(_letter(key) for key in response.keys)
    return response.message or "done"


def _key(letter: str) -> bytes:
    return letter.encode() * 16


def _letter(key: str) -> str:
    return b64decode(key)[:1].decode()


_WORDS: dict[type, Callable[..., str]] = {
    Deliver: _event,
    QueryAnswer: _answer,
    QueryClosed: lambda output: "query closed",
    Left: lambda output: "left",
    PersistKeyring: lambda output: f"persist {len(output.keys)} keys token={output.token}",
    LogNotice: lambda output: output.text if output.is_warning else "",
}


class SerfTranscript:
    """Runs the commands of a transcript on a pool."""

    def __init__(self) -> None:
        self._pool = SerfPool(SerfConfig())

    def __call__(self, command: list[str]) -> list[str]:
        verb, *words = command
        lines = self._commands[verb](self, words)
        self._pool._listen()
        heard, self._pool.heard = self._pool.heard, []
        return [*heard, *lines]

    def _configure(self, words: list[str]) -> list[str]:
        changes: dict[str, Any] = {name: int(value) for name, value in _pairs(words)}
        persists_keyring = bool(changes.pop("persists_keyring", 0))
        config = msgspec.structs.replace(SerfConfig(), **changes)
        self._pool = SerfPool(config)
        self._pool.persists_keyring = persists_keyring
        return []

    def _start(self, words: list[str]) -> list[str]:
        tags = dict(_pairs(words[1:]))
        keys = [_key(letter) for letter in tags.pop("keys", "")]
        self._pool.start(words[0], tags, keys=keys)
        return []

    def _keys(self, words: list[str]) -> list[str]:
        by, change, *letter = words
        payload = key_queries.encode_request(_key(letter[0]) if letter else b"")
        name = f"_serf_{change}-{'keys' if change == 'list' else 'key'}"
        self._node(by).core.queries.ask(NewQuery(name=name, payload=payload))
        return []

    def _persisted(self, words: list[str]) -> list[str]:
        """Report that the node's keyring was written, or the error that prevented it."""
        by, token, *error = words
        self._node(by).core.queries.keyring_persisted(int(token), " ".join(error) or None)
        return []

    def _join(self, words: list[str]) -> list[str]:
        self._pool.join(self._node(words[0]), self._node(words[1]))
        return []

    def _sync(self, words: list[str]) -> list[str]:
        self._pool.sync(self._node(words[0]), self._node(words[1]))
        return []

    def _run(self, words: list[str]) -> list[str]:
        self._pool.run(int(words[0]))
        return []

    def _kill(self, words: list[str]) -> list[str]:
        node = self._node(words[0])
        node.is_up = False
        self._pool.bury(node)
        return []

    def _leave(self, words: list[str]) -> list[str]:
        self._node(words[0]).core.leaving.begin()
        return []

    def _force_leave(self, words: list[str]) -> list[str]:
        self._node(words[0]).core.intents.force_leave(words[1], prune="prune" in words[2:])
        return []

    def _event(self, words: list[str]) -> list[str]:
        by, name, *payload = words
        self._node(by).core.events.fire(name, " ".join(payload).encode(), coalesce=False)
        return []

    def _query(self, words: list[str]) -> list[str]:
        by, name, *options = words
        given = dict(_pairs(options))
        question = NewQuery(
            name=name,
            payload=given.get("payload", "").encode(),
            wants_acks="ack" in options,
            relay_factor=int(given.get("relay", "0")),
        )
        self._node(by).core.queries.ask(question)
        return []

    def _respond(self, words: list[str]) -> list[str]:
        by, *payload = words
        question = self._pool.questions[by]
        self._node(by).core.queries.respond(question, " ".join(payload).encode())
        return []

    def _tags(self, words: list[str]) -> list[str]:
        self._node(words[0]).core.set_tags(dict(_pairs(words[1:])))
        return []

    def _conflict(self, words: list[str]) -> list[str]:
        """Show a node another node's name, or its own, with a different port."""
        hearer = self._node(words[0])
        subject = self._node(words[1])
        other = msgspec.structs.replace(subject.node, address=("10.0.0.1", int(words[2])))
        hearer.core.conflict(subject.node, other)
        return []

    def _refused(self, words: list[str]) -> list[str]:
        """Tell the node that the pool does not list it."""
        self._node(words[0]).core.leaving.is_refused = True
        return []

    def _members(self, words: list[str]) -> list[str]:
        members = sorted(self._node(words[0]).core.members, key=lambda member: member.name)
        return [_member_line(member) for member in members]

    def _node(self, name: str) -> Node:
        return self._pool.nodes[name]

    _commands: ClassVar[dict[str, Callable[[SerfTranscript, list[str]], list[str]]]] = {
        "configure": _configure,
        "start": _start,
        "join": _join,
        "sync": _sync,
        "run": _run,
        "kill": _kill,
        "leave": _leave,
        "force-leave": _force_leave,
        "event": _event,
        "query": _query,
        "respond": _respond,
        "tags": _tags,
        "keys": _keys,
        "persisted": _persisted,
        "conflict": _conflict,
        "refused": _refused,
        "members": _members,
    }


def _pairs(words: Iterable[str]) -> list[tuple[str, str]]:
    parted = [word.partition("=") for word in words if "=" in word]
    return [(name, value) for name, _, value in parted]


def _member_line(member: Member) -> str:
    tags = ",".join(f"{name}={value}" for name, value in sorted(member.tags.items()))
    return f"{member.name} {member.status.name.lower()} {tags}".rstrip()
