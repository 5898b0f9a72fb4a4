"""Short declarations of the permissions that commands, queries and calls need.

    class ListNodes(Query[list[Node]]):
        authorize = any_token
        visible = rows_where(may_read_node)

`registry.state.catalog.permissions` has the rules for nodes, services and checks.
"""

from collections.abc import Callable, Iterable
from typing import Any

from registry.acl.permissions import ALL_PERMISSIONS, Decision, Permission, Permissions
from registry.characters import fold
from registry.enums import Access, Resource
from registry.errors import PermissionDenied
from registry.storage.store import Reader


def validate_declared(kind: type, base: type, *methods: str) -> None:
    """Raise `TypeError` unless `kind` overrides each of these methods of `base`."""
    for name in methods:
        if name not in vars(kind) and getattr(kind, name) is getattr(base, name):
            raise TypeError(f"{kind.__name__} must declare `{name}`: see {__name__}")


# Declarations of `authorize`


def any_token(self: Any, permissions: Permissions, reader: Reader) -> None:
    """Allow every known token, including the anonymous token."""


def servers_only(self: Any, permissions: Permissions, reader: Reader) -> None:
    """Deny every token. A server's own tasks still work, because they skip `authorize`."""
    raise PermissionDenied


def needs(resource: Resource, access: Access, field: str = "") -> Callable[..., None]:
    """Return an `authorize` method that requires `access` to `resource`.

    `field` names the request's attribute that holds the resource's name, such as "key".
    """

    def authorize(self: Any, permissions: Permissions, reader: Reader) -> None:
        name = getattr(self, field) if field else ""
        # Equivalent to `permissions.validate`, inlined to save a function call in each read.
        if not permissions.allows(resource, name, access):
            text = name if isinstance(name, str) else name.decode("utf-8", "surrogateescape")
            raise PermissionDenied(decision=permissions.explain(Permission(resource, text, access)))

    return authorize


def hides_name(permissions: Permissions, resource: Resource, name: str) -> bool:
    """Whether the token is denied read on `name`, as written or in lower case.

    ACL rules are case-sensitive but the catalog is not: a request for `DB` also finds `db`.
    """
    return not all(permissions.would_allow(resource, it, "read") for it in (name, fold(name)))


def validate_stored(
    permissions: Permissions, resource: Resource, name: str, access: Access
) -> None:
    """Like `Permissions.validate`, for a name that comes from the state and not from the caller.

    The error has the name and the rule only if the token may read that name.
    """
    if permissions.enforced.would_allow(resource, name, "read"):
        permissions.validate(resource, name, access)
    elif not permissions.allows(resource, name, access):
        permission = Permission(resource, "<hidden>", access)
        raise PermissionDenied(decision=Decision(permission, False, permissions.accessor, "", ""))


# Declarations of `visible`


def unfiltered(self: Any, permissions: Permissions, value: Any) -> Any:
    """A `visible` method that hides nothing.

    Use it if `authorize` already covers the whole result, or if the query filters while it reads.
    """
    return value


def rows_where(may_read: Callable[[Permissions, Any], bool]) -> Callable[..., Any]:
    """Return a `visible` method that keeps only the rows for which `may_read` is true.

    Give it the scan itself and not a list of its rows, so that no hidden row is kept.
    """

    def visible(self: Any, permissions: Permissions, value: Iterable[Any]) -> list[Any]:
        if permissions is ALL_PERMISSIONS:
            return list(value)
        return [row for row in value if may_read(permissions, row)]

    return visible
