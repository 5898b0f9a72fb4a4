"""The two calls of a subscription. A connection has one subscription at most.

`FOLLOW` removes and adds views. It answers with the number of added ones: a rate limit may refuse
the rest. `NEXT` has no body: it waits for updates, and answers with `Updates`. Cancelling it ends
the subscription. Both raise `NotFound` if the subscription has ended. An agent has one call of each
kind open at most.
"""

from typing import Final

import msgspec

from registry.rpc.faults import Fault
from registry.server.views.rows import Edit, Version

#: Most views that one agent may have, and that a server accepts in one subscription.
VIEWS_MAX: Final = 8192
#: Views that one call may add.
FOLLOWS_MAX: Final = 128

#: A server answers `NEXT` after this time at the latest.
HEARTBEAT_S: Final = 15.0


class Follow(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the updates of one view. The agent never reuses the number `view`."""

    view: int
    query: bytes
    token: str
    digest: bytes
    #: The log index that a server must have applied, so that it never sends an older result.
    position: int
    #: Whether the view's result comes from an earlier cluster that these servers have replaced.
    is_of_former_cluster: bool = False


class FollowCall(msgspec.Struct, frozen=True, array_like=True):
    """Adds views to the subscription and removes views. `is_first` begins a new subscription."""

    is_first: bool
    unfollow: list[int]
    follow: list[Follow]


class Piece(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Part of the edits that turn one result into the next. Large changes take several pieces."""

    view: int
    edits: list[Edit]
    is_last: bool


class TokenTerms(msgspec.Struct, frozen=True, array_like=True):
    """What an agent must know about a token to expire the token's views without a server."""

    expires_ms: int = 0  # since 1970; 0 = never
    has_roles: bool = False
    #: Changes with the permissions of the token.
    fingerprint: str = ""


class Current(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Tells the agent that the pieces sent so far, if any, have brought a view up to date."""

    view: int
    version: Version
    position: int
    terms: TokenTerms


class Ended(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The server has removed the view, for example because its token was deleted."""

    view: int
    fault: Fault
    #: The expiry and fingerprint of the view's token; empty if the token is gone.
    terms: TokenTerms


Update = Piece | Current | Ended


class OwnHealth(msgspec.Struct, frozen=True, array_like=True):
    """The gossip check of the subscriber's own node. The defaults mean "no such check"."""

    is_passing: bool = False
    create_index: int = 0
    modify_index: int = 0

    def has_failed_since(self, before: OwnHealth) -> bool:
        """Whether the node has failed since `before`, even if it has recovered.

        Only a failure modifies a passing gossip check, so a higher index is proof.
        """
        is_same_node = self.create_index == before.create_index
        return before.is_passing and is_same_node and self.modify_index > before.modify_index


class Updates(msgspec.Struct, frozen=True, array_like=True):
    updates: list[Update]
    has_leader: bool
    last_contact_ms: int
    #: Whether this server holds back updates for some view, because its own state is too old or
    #: incomplete.
    is_behind: bool
    #: The index of the last change of any permissions; 0 without access control.
    acl_index: int
    own_health: OwnHealth
