"""Decides whether an answer says that access control has filtered it.

It does if rows were removed. But that must not let a caller guess hidden names letter by letter.
So a query that selects by something hidden counts as filtered whether or not anything matches.
"""

from __future__ import annotations

from registry.acl.filtering import Filtered, FilteringRights, is_anonymous
from registry.state.base import Query


def filtered(query: Query, rights: FilteringRights, token: str, *, is_empty: bool) -> Filtered:
    """`rights` are those with which the query has run."""
    if rights.observes:
        return Filtered.NO
    if is_anonymous(token):
        return Filtered.MAYBE if query.may_hide(rights) else Filtered.NO
    is_filtered = (
        rights.has_hidden
        or query.asks_for_hidden(rights, is_empty=is_empty)
        or (getattr(query, "node_meta", None) and rights.hides_some("node"))
    )
    return Filtered.YES if is_filtered else Filtered.NO
