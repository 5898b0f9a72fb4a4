"""Decides whether a response that a server has cached from its own state is still valid."""

from typing import Final
from weakref import ref

import msgspec

from registry.agent.views.freshness import RequiredFreshness, may_answer
from registry.http.api import LAST_CONTACT, ApiResponse, HeaderName
from registry.server.reads.cache_validator import CacheValidator
from registry.state.base import ReadOptions

_CONTACT: Final = HeaderName(LAST_CONTACT)

_STALE: Final = ReadOptions(mode="stale")
_WITH_LEASE: Final = ReadOptions()


class FromState(msgspec.Struct, gc=False):
    """Checks, before each use, that a response cached from this server's state is still valid.

    It checks the contact with the leader, the token's permissions and `applied_index`. A write to
    the response's topics needs no check here, because it removes the response from the cache.
    """

    validator: CacheValidator
    freshness: RequiredFreshness
    token: str
    #: See `CacheValidator.permissions_of`. The reference is weak, because the permissions of a
    #: deleted token are several times as large as a response, and the cache does not count them.
    permissions: ref[object]
    #: If set, the response is valid only while this is the applied index, so any write invalidates
    #: it. If None, only writes to the response's topics do.
    applied_index: int | None
    response: ApiResponse
    contact_ms: int  # `X-Consul-LastContact` in the response, which each use updates

    def use(self, has_quorum: bool = False) -> bool:
        """Whether the response may be sent now.

        `has_quorum` says that a quorum has confirmed this leader since the request arrived.
        """
        validator = self.validator
        index = self.applied_index
        proof = _STALE if self.freshness.mode == "stale" else _WITH_LEASE
        contact_ms = validator.last_contact_ms(proof)
        if contact_ms is None or not (index is None or index == validator.machine.applied_index):
            return False
        mode = "consistent" if has_quorum else proof.mode
        current = validator.permissions_of(self.token)
        has_permissions = current is not None and current is self.permissions()
        if not may_answer(self.freshness, mode, contact_ms / 1000, has_permissions):
            return False
        if contact_ms != self.contact_ms:
            new = _CONTACT, b"%d" % contact_ms
            head = self.response.head
            self.response.head = tuple(new if each[0] == _CONTACT else each for each in head)
            self.contact_ms = contact_ms
        validator.count(1)
        return True
