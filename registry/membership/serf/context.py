"""State that the parts of the Serf core share: identity, members, time and outputs."""

import enum
import random
from dataclasses import dataclass, field
from typing import Protocol

from registry.membership.addresses import Address, format_address
from registry.membership.interfaces import LogNotice
from registry.membership.serf.member_table import MemberTable
from registry.membership.serf.snapshot import SnapshotLog
from registry.membership.serf.values import (
    Deliver,
    MemberEvent,
    MemberEventKind,
    SerfEvent,
    SerfOutput,
)
from registry.membership.settings import PoolSettings
from registry.membership.swim.crypto import Keyring
from registry.values.telemetry.log_fields import LogFields


class SwimLayer(Protocol):
    """The SWIM core, as the Serf layer uses it."""

    def send_user(self, address: Address, data: bytes) -> None:
        """Send a Serf message to `address` in one packet."""
        ...

    def reconnect(self, name: str, address: Address) -> None:
        """Rejoin through `address`, if the node that answers there still has this name."""
        ...

    def leave(self) -> None:
        """Announce that this node leaves. Once that is sent, `Leaving.swim_left` is called."""
        ...

    def update_meta(self, meta: bytes) -> None: ...
    def expel(self, name: str) -> None:
        """Treat a node as dead, without telling other nodes."""
        ...

    def forget(self, name: str) -> None:
        """Remove a dead or left node at once."""
        ...

    @property
    def incarnation(self) -> int: ...

    @property
    def has_hearers(self) -> bool:
        """Whether there is any node to gossip to. Recently dead nodes count: they may be alive."""
        ...


class MemberPhase(enum.Enum):
    """The stages of this member's life."""

    ALIVE = "alive"
    LEAVING = "leaving"
    LEFT = "left"


@dataclass(eq=False)
class SerfContext:
    settings: PoolSettings
    #: The address at which other members reach this one.
    address: Address
    lower: SwimLayer
    rng: random.Random
    now_ms: int = 0
    ring: Keyring | None = None  # None: no encryption
    snapshot: SnapshotLog | None = None  # None: no snapshot file
    phase: MemberPhase = MemberPhase.ALIVE
    outputs: list[SerfOutput] = field(default_factory=list)
    #: Messages that were dropped because they were unreadable or not allowed.
    refused: int = 0

    def __post_init__(self) -> None:
        self.name = self.settings.name
        self.config = self.settings.serf
        self.tags = dict(self.settings.tags)
        self.members = MemberTable(recent_intent_timeout_ms=self.config.recent_intent_timeout_ms)

    def deliver(self, event: SerfEvent) -> None:
        self.outputs.append(Deliver(event))

    def publish(self, event: MemberEvent | None) -> None:
        """Pass a member event to the listeners, and record it in the snapshot. None is ignored."""
        if event is None:
            return
        self.deliver(event)
        member = event.member
        snapshot = self.snapshot
        if snapshot and event.kind is MemberEventKind.JOIN:
            snapshot.alive(member.name, format_address((member.address, member.port)), self.now_ms)
        elif snapshot and event.kind is not MemberEventKind.UPDATE:
            snapshot.not_alive(member.name, self.now_ms)

    def note(self, text: str, *, is_warning: bool = True, **fields: object) -> None:
        self.outputs.append(LogNotice(text, LogFields(fields), is_warning))

    def refuse(self, error: Exception) -> None:
        """Count a dropped message, and log the reason at debug level."""
        self.refused += 1
        self.note(f"message dropped: {error}", is_warning=False)
