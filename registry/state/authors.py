"""Describes the sender of a command, for records that show an author.

`apply` depends on the constants here, so changing them needs a new feature level.
"""

from typing import Final

import msgspec

from registry.acl.permissions import Permissions
from registry.state.acl.tables import find_token, login_name
from registry.state.base import Transaction
from registry.state.catalog.records import get_node
from registry.values.acl import ANONYMOUS_ACCESSOR

#: Length limits in an `Author`: `_NAME_MAX` for the sender's name, accessor and address, and
#: `_TEXT_MAX` for the token's description and the node's name.
_NAME_MAX: Final = 128
_TEXT_MAX: Final = 256


class Author(msgspec.Struct, frozen=True, gc=False, array_like=True):
    description: str = ""
    accessor_id: str = ""
    address: str = ""
    node: str = ""  # the node whose agent received the request


def author_of(tx: Transaction) -> Author | None:
    """Return who sent the current command, or None if the leader issued it itself.

    Only the token's accessor is verified by the leader. An agent could forge the sender's name, so
    the name is shown beside the token's owner, never in its place.
    """
    if (origin := tx.origin) is None:
        return None
    token = find_token(tx, origin.accessor) if origin.accessor else None
    name = origin.identity
    address = origin.client
    if origin.agent:
        node = get_node(tx, origin.agent)
        name = f"agent {origin.agent}"
        address = node.address if node else ""
    text = (login_name(tx, token) or token.description[:_TEXT_MAX]) if token else ""
    name = name[:_NAME_MAX]
    if name:
        text = f"{name} ({text or 'no description'})" if token else name
    return Author(text, origin.accessor[:_NAME_MAX], address[:_NAME_MAX], origin.via[:_TEXT_MAX])


def shown_author(permissions: Permissions, author: Author | None) -> Author | None:
    """Return the part of `author` that a token may see.

    A token sees the author of its own writes. For any other write it needs acl read.
    """
    if author is None:
        return None
    # All anonymous callers share one accessor, so it does not prove that a write is their own.
    own = permissions.accessor
    is_own = own not in ("", ANONYMOUS_ACCESSOR) and own == author.accessor_id
    if not is_own and not permissions.would_allow("acl", "", "read"):
        return None
    may_read_node = permissions.enforced.would_allow("node", author.node, "read")
    return author if may_read_node else msgspec.structs.replace(author, node="")
