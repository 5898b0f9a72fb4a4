"""The rules by which a server's HTTP API may send a cached response instead of running its query.

Each cache hit passes the checks of a read: `Reads.may_answer`, and the token.
If a check fails here, the request runs as an ordinary read, which waits, forwards or refuses.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from registry.errors import TokenNotFound
from registry.state.base import Query, ReadOptions
from registry.state.kv import PURGED_TOPIC
from registry.state.machine import StateMachine
from registry.state.topics import Topic, kv_prefix_topic
from registry.storage.store import Reader

if TYPE_CHECKING:  # client agents do not load the server
    from registry.server.acl.authorizer import Authorizer
    from registry.server.reads.read_runner import Reads

#: A cached KV listing is invalidated by any write that matches this many bytes of its prefix. Each
#: distinct prefix length costs every write a lookup, so the lengths must be limited.
PREFIX_BYTES_MAX: Final = 64


class _Unchecked:
    """Stands in for every token's permissions while access control is off."""


_UNCHECKED: Final = _Unchecked()  # a plain `object` would allow no weak reference


def invalidation_topics(query: Query, reader: Reader) -> tuple[Topic, ...]:
    """Return the topics whose writes invalidate a cached, non-empty response to the query.

    If there are no topics, any write invalidates the response.
    """
    if query.cache_policy is None or query.cache_policy.is_untracked(query):
        return ()
    match topics := query.topics(reader):
        case [("kv-prefix", bytes(prefix))]:
            # Removing a tombstone wakes no reader, but may change the index of a listing.
            return kv_prefix_topic(prefix[:PREFIX_BYTES_MAX]), PURGED_TOPIC
    return tuple(dict.fromkeys(topics))


class CacheValidator:
    """Tells the HTTP response cache whether this server may answer, and for which permissions."""

    def __init__(
        self,
        machine: StateMachine,
        reads: Reads,
        authorizer: Authorizer | None,
        count: Callable[[int], None],
    ) -> None:
        self.machine = machine
        self.reads = reads
        self.count = count
        self._authorizer = authorizer

    def last_contact_ms(self, options: ReadOptions) -> int | None:
        """`X-Consul-LastContact` for a cached response, or None if none may be sent now."""
        if not self.reads.may_answer(options):
            return None
        known_leader, contact_ms = self.reads.leader_contact(options.mode)
        # A cached response says that the leader is known, so it is unusable without a leader.
        return contact_ms if known_leader else None

    def permissions_of(self, token: str) -> object | None:
        """Return an object that stays the same while the token's permissions do.

        None if the token is unknown or expired, or if each of its requests needs the full check.
        """
        authorizer = self._authorizer
        if authorizer is None:
            return _UNCHECKED
        if authorizer.observer is not None or authorizer.needs_preparation(token):
            return None
        try:
            return authorizer.resolved(token)
        except TokenNotFound:
            return None
