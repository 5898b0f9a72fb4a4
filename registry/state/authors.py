"""Who has sent a command, for the records that name an author, and who may see that.

The constants here are a part of `apply`. A change of one needs a feature level.
"""

from __future__ import annotations

from typing import Final

import msgspec

from registry.acl.permissions import Permissions
from registry.state.acl.tables import find_token
from registry.state.base import Transaction
from registry.state.catalog.records import get_node
from registry.values.acl import ANONYMOUS_ACCESSOR

#: Longer names and addresses are cut, and longer descriptions and names of nodes.
_NAME_MAX: Final = 128
_TEXT_MAX: Final = 256


class Author(msgspec.Struct, frozen=True, gc=False, array_like=True):
    description: str = ""
    accessor_id: str = ""
    address: str = ""
    node: str = ""  # whose agent has received the request


def author_of(tx: Transaction) -> Author | None:
    """The sender of the current command; None for the leader itself.

    The leader has checked only the accessor. The other fields are what an agent claims, so a name
    never replaces the token's description.
    """
    if (origin := tx.origin) is None:
        return None
    token = find_token(tx, origin.accessor) if origin.accessor else None
    name, address = origin.identity, origin.client
    if origin.agent:
        node = get_node(tx, origin.agent)
        name, address = f"agent {origin.agent}", node.address if node else ""
    text, name = token.description[:_TEXT_MAX] if token else "", name[:_NAME_MAX]
    if name:
        text = f"{name} ({text or 'no description'})" if token else name
    return Author(text, origin.accessor[:_NAME_MAX], address[:_NAME_MAX], origin.via[:_TEXT_MAX])


def shown_author(permissions: Permissions, author: Author | None) -> Author | None:
    """The part of an author that a token may see: it needs acl read, except for its own writes."""
    if author is None:
        return None
    # All callers without a token have the same accessor.
    own = permissions.accessor
    is_own = own not in ("", ANONYMOUS_ACCESSOR) and own == author.accessor_id
    if not is_own and not permissions.would_allow("acl", "", "read"):
        return None
    may_read_node = permissions.enforced.would_allow("node", author.node, "read")
    return author if may_read_node else msgspec.structs.replace(author, node="")
