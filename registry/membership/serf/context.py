"""State that the parts of the Serf core share: identity, members, time and outputs."""

from __future__ import annotations

import enum
import random
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from registry.membership.addresses import Address, pack_ip
from registry.membership.interfaces import LogNotice
from registry.membership.serf.config import SerfConfig
from registry.membership.serf.filters import PatternCompiler
from registry.membership.serf.member_table import MemberTable
from registry.membership.serf.values import Deliver, SerfEvent, SerfOutput
from registry.membership.swim.crypto import Keyring
from registry.values.members import Member, MemberStatus


class SwimLayer(Protocol):
    """The SWIM core, as the Serf layer uses it."""

    def send_user(self, address: Address, data: bytes) -> None:
        """Send a Serf message to `address` in one packet."""
        ...

    def rejoin(self, address: Address) -> None:
        """Start a push/pull with Join set. The result is only logged."""
        ...

    def leave(self) -> None:
        """Announce that this node leaves. `SerfCore.swim_left` is called after it was sent."""
        ...

    def update_meta(self, meta: bytes) -> None: ...
    def forget(self, name: str) -> None:
        """Remove a dead or left node at once."""
        ...

    @property
    def has_hearers(self) -> bool:
        """Whether gossip goes to any node. Recently dead nodes count, as they may be alive."""
        ...


class MemberPhase(enum.Enum):
    """The stages of this member's life."""

    ALIVE = "alive"
    LEAVING = "leaving"
    LEFT = "left"


@dataclass(slots=True, kw_only=True)
class SerfContext:
    config: SerfConfig
    name: str
    address: Address
    tags: Mapping[str, str]
    rng: random.Random
    compile_pattern: PatternCompiler
    members: MemberTable
    lower: SwimLayer
    gossip_interval_ms: int
    ring: Keyring | None = None
    now_ms: int = 0
    phase: MemberPhase = MemberPhase.ALIVE
    outputs: list[SerfOutput] = field(default_factory=list)
    #: Messages that were dropped because they were unreadable or not allowed.
    refused: int = 0

    @property
    def packed_address(self) -> bytes:
        return pack_ip(self.address[0])

    def deliver(self, event: SerfEvent) -> None:
        self.outputs.append(Deliver(event))

    def note(self, text: str, *, is_warning: bool = True) -> None:
        self.outputs.append(LogNotice(text, is_warning))

    def refuse(self, problem: Exception) -> None:
        """Count a dropped message, and log the reason at debug level."""
        self.refused += 1
        self.note(f"message dropped: {problem}", is_warning=False)

    def alive_others(self) -> list[Member]:
        alive = self.members.having(MemberStatus.ALIVE)
        return [member for member in alive if member.name != self.name]
