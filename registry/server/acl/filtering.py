"""Decides whether an answer says that access control has filtered it.

It does if rows were removed. But that must not let a caller guess hidden names letter by letter.
So a query that selects by something hidden counts as filtered whether or not anything matches.
"""

from __future__ import annotations

from registry.acl.filtering import Filtered, FilteringPermissions, is_anonymous
from registry.state.base import Query


def filtered(
    query: Query, permissions: FilteringPermissions, token: str, *, is_empty: bool
) -> Filtered:
    """`permissions` are those with which the query has run."""
    if is_anonymous(token):
        return Filtered.MAYBE if query.may_hide(permissions) else Filtered.NO
    is_filtered = (
        permissions.has_hidden
        or query.asks_for_hidden(permissions, is_empty=is_empty)
        or (getattr(query, "node_meta", None) and permissions.hides_some("node"))
    )
    return Filtered.YES if is_filtered else Filtered.NO
