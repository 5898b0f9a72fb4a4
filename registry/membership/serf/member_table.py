"""The members of the Serf layer. SWIM reports *that* a node is gone, intents tell *why*.

             join intent                       SWIM: dead
    alive <--------------> leaving ---------------------------> left
      |      leave intent                                        ^
      |                                    leave intent          |
      +------- SWIM: dead ------> failed ------------------------+

Each member has a *status time*: the Lamport time of the last accepted intent about it. An intent
that is not newer is a repeat, or was overtaken, and is ignored. A member has left only if its leave
intent comes first and SWIM reports it dead afterwards. If it just stops answering, it has failed.

The methods change the table and return the event to publish. Source: gossip.md, 8.2, 8.3, 8.8.
"""

import enum
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import msgspec

from registry.errors import RemoteProtocolError
from registry.membership.agent_tags import SERVER_ROLE, is_server, reconnect_timeout_ms
from registry.membership.serf.messages import decode_tags
from registry.membership.serf.values import MemberEvent, MemberEventKind
from registry.membership.swim.wire import NodeState, SwimNode
from registry.values.members import Member, MemberStatus
from registry.values.sizes.bounded_dict import BoundedDict

#: How many join and leave announcements about unknown members are kept. Anyone can forge them, so
#: the oldest is dropped beyond this limit.
INTENTS_MAX = 4096

#: Converts a SWIM state to a member status, for deciding whether a node may join. `MemberTable`
#: does not use this status, because it also considers announced leaves.
_STATUSES = {
    NodeState.ALIVE: MemberStatus.ALIVE,
    NodeState.SUSPECT: MemberStatus.ALIVE,
    NodeState.DEAD: MemberStatus.FAILED,
    NodeState.LEFT: MemberStatus.LEFT,
}


def member_of(node: SwimNode) -> Member:
    """Convert a SWIM node to a Serf member. If its tags cannot be decoded, it gets none."""
    try:
        tags = decode_tags(node.meta)
    except RemoteProtocolError:
        tags = {}
    versions = msgspec.structs.asdict(node.versions)
    return Member(node.name, *node.address, tags, _STATUSES[node.state], **versions)


def possible_servers(nodes: Iterable[SwimNode]) -> list[SwimNode]:
    """Return the nodes whose raw tags contain the server role, without decoding any tags."""
    role = SERVER_ROLE.encode()
    return [node for node in nodes if role in node.meta]


class IntentKind(enum.Enum):
    JOIN = "join"
    LEAVE = "leave"


class Intent(msgspec.Struct, frozen=True):
    kind: IntentKind
    l_time: int
    heard_at_ms: int


class RecentIntents:
    """Intents about members that the SWIM layer has not reported yet, or not since they left.

    An intent may arrive before the alive message of its node. It is kept for `keep_ms`, and decides
    the first status of the member. Only the newest intent per node counts, join or leave.
    """

    def __init__(self, keep_ms: int) -> None:
        self._keep_ms = keep_ms
        self._intents = BoundedDict[str, Intent](INTENTS_MAX)

    def __len__(self) -> int:
        return len(self._intents)

    def remember(self, kind: IntentKind, node: str, l_time: int, now_ms: int) -> bool:
        """Store the intent if it is the node's newest. Returns whether to gossip it on."""
        kept = self._intents.get(node)
        if kept is not None and l_time <= kept.l_time:
            return False
        self._intents[node] = Intent(kind, l_time, now_ms)
        return True

    def get(self, node: str) -> Intent | None:
        return self._intents.get(node)

    def expire(self, now_ms: int) -> None:
        for node, intent in list(self._intents.items()):
            if now_ms - intent.heard_at_ms > self._keep_ms:
                del self._intents[node]


@dataclass(slots=True)
class _Entry:
    member: Member

    def become(self, status: MemberStatus) -> Member:
        self.member = msgspec.structs.replace(self.member, status=status)
        return self.member


@dataclass(slots=True)
class IntentResult:
    """What the caller must do after a join or leave announcement was applied."""

    gossip_on: bool = False
    event: MemberEvent | None = None
    #: Whether to erase the member, either now or once its leave has had time to spread.
    prune: bool = False


class MemberTable:
    """All known members, whatever their status."""

    def __init__(self, *, recent_intent_timeout_ms: int) -> None:
        self._entries: dict[str, _Entry] = {}
        # Member name -> the Lamport time of its last join or leave. A state exchange sends this
        # dict as it is.
        self._times: dict[str, int] = {}
        #: The names of the members that have left.
        self.left: dict[str, None] = {}
        self._gone_at_ms: dict[str, int] = {}  # of the failed and left members, by name
        self._servers: dict[str, None] = {}
        self._intents = RecentIntents(recent_intent_timeout_ms)

    def __len__(self) -> int:
        return len(self._entries)

    def __contains__(self, name: str) -> bool:
        return name in self._entries

    def __iter__(self) -> Iterator[Member]:
        return (entry.member for entry in self._entries.values())

    def get(self, name: str) -> Member | None:
        entry = self._entries.get(name)
        return entry.member if entry else None

    def having(self, *statuses: MemberStatus) -> list[Member]:
        return [member for member in self if member.status in statuses]

    def failed(self) -> list[Member]:
        return [member for member in self._gone() if member.status is MemberStatus.FAILED]

    def _gone(self) -> Iterator[Member]:
        return (self._entries[name].member for name in self._gone_at_ms)

    def servers(self) -> Iterator[Member]:
        """The members that have ever announced the role of a server."""
        return (self._entries[name].member for name in self._servers)

    def _note_role(self, node: Member) -> None:
        if is_server(node.tags):
            self._servers[node.name] = None

    def status_times(self) -> dict[str, int]:
        """Return the Lamport time of each member's last join or leave. Do not modify the dict."""
        return self._times

    # Reports of the SWIM layer.

    def joined(self, node: Member) -> MemberEvent:
        """Add or revive a member. A new one starts as "leaving" if its leave arrived first."""
        entry = self._entries.get(node.name)
        if entry is None:
            entry = self._entries[node.name] = self._new_entry(node)
        else:
            entry.member = msgspec.structs.replace(node, status=MemberStatus.ALIVE)
            self.left.pop(node.name, None)
            self._gone_at_ms.pop(node.name, None)
            if (intent := self._intents.get(node.name)) and intent.kind is IntentKind.JOIN:
                self._times[node.name] = max(self._times[node.name], intent.l_time)
        self._note_role(node)
        return MemberEvent(MemberEventKind.JOIN, entry.member)

    def _new_entry(self, node: Member) -> _Entry:
        intent = self._intents.get(node.name)
        leaves = intent is not None and intent.kind is IntentKind.LEAVE
        status = MemberStatus.LEAVING if leaves else MemberStatus.ALIVE
        member = msgspec.structs.replace(node, status=status)
        self._times[node.name] = intent.l_time if intent else 0
        return _Entry(member)

    def gone(self, name: str, now_ms: int) -> MemberEvent | None:
        """Record that SWIM sees the node dead or left. Returns None if that changes nothing."""
        entry = self._entries.get(name)
        if entry is None:
            return None
        if entry.member.status is MemberStatus.LEAVING:
            kind = MemberEventKind.LEAVE
            status = MemberStatus.LEFT
            self.left[name] = None
        elif entry.member.status is MemberStatus.ALIVE:
            kind = MemberEventKind.FAILED
            status = MemberStatus.FAILED
        else:
            return None
        self._gone_at_ms[name] = now_ms
        return MemberEvent(kind, entry.become(status))

    def updated(self, node: Member) -> MemberEvent | None:
        """Record a node's new tags, address or versions."""
        entry = self._entries.get(node.name)
        if entry is None:
            return None
        entry.member = msgspec.structs.replace(node, status=entry.member.status)
        self._note_role(node)
        return MemberEvent(MemberEventKind.UPDATE, entry.member)

    # Intents.

    def join_intent(self, name: str, l_time: int, now_ms: int) -> IntentResult:
        entry = self._entries.get(name)
        if self.is_stale(name, l_time):
            return IntentResult()
        # A left member keeps the time of its leave until SWIM reports its return. With the time of
        # the join, our push/pull would claim that the member has left again.
        if entry is None or name in self.left:
            return IntentResult(self._intents.remember(IntentKind.JOIN, name, l_time, now_ms))
        self._times[name] = l_time
        if entry.member.status is MemberStatus.LEAVING:
            # Tell the listeners: they may have seen this member join with the status "leaving".
            event = MemberEvent(MemberEventKind.UPDATE, entry.become(MemberStatus.ALIVE))
            return IntentResult(gossip_on=True, event=event)
        return IntentResult(gossip_on=True)

    def is_stale(self, name: str, l_time: int) -> bool:
        """Whether a join or leave at `l_time` is no newer than the member's last known one."""
        return name in self._times and l_time <= self._times[name]

    def leave_intent(
        self, name: str, l_time: int, now_ms: int, *, prune: bool = False, is_guess: bool = False
    ) -> IntentResult:
        """Apply a leave intent.

        `is_guess` means that the leave was inferred from a push/pull, and `l_time` is an estimate.
        An estimate is not stored, because the member's refutation may have exactly that time.
        """
        entry = self._entries.get(name)
        kept_time = l_time - 1 if is_guess else l_time
        if entry is None:
            return IntentResult(self._intents.remember(IntentKind.LEAVE, name, kept_time, now_ms))
        if l_time <= self._times[name]:
            return IntentResult()
        self._times[name] = kept_time
        if entry.member.status is MemberStatus.ALIVE:
            entry.become(MemberStatus.LEAVING)
        elif entry.member.status is MemberStatus.FAILED:
            event = MemberEvent(MemberEventKind.LEAVE, entry.become(MemberStatus.LEFT))
            self.left[name] = None
            return IntentResult(gossip_on=True, event=event, prune=prune)
        return IntentResult(gossip_on=True, prune=prune)

    # Expiry.

    def erase(self, name: str) -> MemberEvent | None:
        """Remove a member, unless it is alive again."""
        entry = self._entries.get(name)
        if entry is None or entry.member.status is MemberStatus.ALIVE:
            return None
        del self._entries[name], self._times[name]
        self.left.pop(name, None)
        self._gone_at_ms.pop(name, None)
        self._servers.pop(name, None)
        return MemberEvent(MemberEventKind.REAP, entry.member)

    def due(self, now_ms: int, *, failed_after_ms: int, left_after_ms: int) -> list[str]:
        """Return members that have been gone for too long. Also drops old intents."""
        self._intents.expire(now_ms)
        keep_ms = {MemberStatus.FAILED: failed_after_ms, MemberStatus.LEFT: left_after_ms}
        return [
            member.name
            for member in self._gone()
            if now_ms - self._gone_at_ms[member.name]
            > reconnect_timeout_ms(member.tags, keep_ms[member.status])
        ]
