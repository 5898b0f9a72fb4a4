"""A session: the owner of locks on keys."""

from typing import Final, Literal

import msgspec

from registry.enums import OpenEnum
from registry.values.fields.bounds import Unsigned
from registry.values.text.durations import HOUR

#: What happens to the locked keys when their session ends.
Behavior = OpenEnum[Literal["release", "delete"]]

RELEASE: Final = "release"
DELETE: Final = "delete"

TTL_NS_MAX = 24 * HOUR


class ServiceCheck(msgspec.Struct, frozen=True):
    """A reference to a service's check on which a session depends."""

    id: str
    namespace: str = ""


class Session(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """One session. A list field that is None appears as null in the API."""

    id: str
    name: str = ""
    node: str
    lock_delay_ns: int = 0
    behavior: Behavior = RELEASE
    ttl: str = ""  # as the client wrote it
    ttl_ns: int = 0  # 0 = the session does not expire
    node_checks: tuple[str, ...] | None = None
    service_checks: tuple[ServiceCheck, ...] | None = None
    checks: tuple[str, ...] | None = None  # the older name of node_checks
    create_index: Unsigned = 0
    modify_index: Unsigned = 0

    def outlives_node(self) -> bool:
        """Whether the session can survive its node's removal: it has a TTL and no checks."""
        return bool(self.ttl_ns) and not self.check_ids()

    def check_ids(self) -> list[str]:
        """The ids of all checks on which the session depends, in the order of their validation."""
        named = [*(self.checks or ()), *(self.node_checks or ())]
        return named + [check.id for check in self.service_checks or ()]
