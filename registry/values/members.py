"""A member of a gossip pool, and its status."""

import enum

import msgspec


class MemberStatus(enum.IntEnum):
    """The status of a member in the pool. Gossip and the API use these numbers.

    REAPED is not a lasting status: it reports that the pool has forgotten the member.
    """

    NONE = 0
    ALIVE = 1
    LEAVING = 2
    LEFT = 3
    FAILED = 4
    REAPED = 5

    @property
    def is_gone(self) -> bool:
        return self in (MemberStatus.LEFT, MemberStatus.REAPED)


class Member(msgspec.Struct, frozen=True, rename="pascal"):
    """One member at one moment. `address` is an IP address, `port` is the gossip port.

    It is encoded with the names that gossip and the API use.
    """

    name: str
    address: str = msgspec.field(name="Addr")
    port: int
    tags: dict[str, str] = {}
    status: MemberStatus = MemberStatus.ALIVE
    protocol_min: int = 1
    protocol_max: int = 5
    protocol_current: int = msgspec.field(default=2, name="ProtocolCur")
    delegate_min: int = 2
    delegate_max: int = 5
    delegate_current: int = msgspec.field(default=4, name="DelegateCur")
