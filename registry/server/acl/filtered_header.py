"""Decides whether a response tells the client that access control has removed rows.

If the response said so only when a hidden row matched, a client could guess hidden names letter by
letter. So a query that selects by something hidden always counts as filtered.
"""

from registry.acl.filtered_results import Filtered, FilteringPermissions, is_anonymous
from registry.state.base import Query


def filtered(
    query: Query, permissions: FilteringPermissions, token: str, *, is_empty: bool
) -> Filtered:
    """Return whether to tell the client that ACLs have removed rows from the answer. The query must
    already have run with `permissions`."""
    if is_anonymous(token):
        return Filtered.MAYBE if query.may_hide(permissions) else Filtered.NO
    is_filtered = (
        permissions.has_hidden
        or query.asks_for_hidden(permissions, is_empty=is_empty)
        or (getattr(query, "node_meta", None) and permissions.hides_some("node"))
    )
    return Filtered.YES if is_filtered else Filtered.NO
