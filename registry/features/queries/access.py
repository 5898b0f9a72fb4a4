"""Access control for prepared queries. An unnamed query is protected only by its secret id."""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.features.queries.definitions import PreparedQuery
from registry.state.acl.declarations import validate_stored

#: Shown instead of a token.
HIDDEN_TOKEN = "<hidden>"


def has_name(query: PreparedQuery) -> bool:
    """Whether ACL rules apply to the query: it has a name, or is a template."""
    return bool(query.name or query.template.type)


def validate_query_write(
    permissions: Permissions, new: PreparedQuery | None, stored: object = None
) -> None:
    if new is not None and has_name(new):
        permissions.validate("query", new.name, "write")
    if isinstance(stored, PreparedQuery) and has_name(stored):
        validate_stored(permissions, "query", stored.name, "write")


def validate_query_read(permissions: Permissions, stored: PreparedQuery) -> None:
    if has_name(stored):
        validate_stored(permissions, "query", stored.name, "read")


def one_query(self: Any, permissions: Permissions, value: PreparedQuery) -> PreparedQuery:
    """Return a prepared query as the caller may see it, or raise `PermissionDenied`.

    The token stored in the query is hidden unless the caller has acl write.
    """
    validate_query_read(permissions, value)
    return value if permissions.would_allow("acl", "", "write") else without_token(value)


def listed_queries(
    self: Any, permissions: Permissions, value: Iterable[PreparedQuery]
) -> list[PreparedQuery]:
    """Filter a list of queries. Stored tokens and unnamed queries need acl write."""
    if permissions.would_allow("acl", "", "write"):
        return list(value)
    named = filter(has_name, value)
    return [without_token(each) for each in named if permissions.allows("query", each.name, "read")]


def without_token(query: PreparedQuery) -> PreparedQuery:
    return replace(query, token=HIDDEN_TOKEN) if query.token else query
