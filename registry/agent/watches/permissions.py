"""Names the permissions that a watch lacks.

ACLs remove rows from a list without an error, so the handler alone cannot tell hidden data from
missing data.
"""

from collections.abc import Iterator

from registry.acl.permissions import NO_PERMISSIONS, Permissions
from registry.errors import PermissionDenied, RegistryError, TokenNotFound
from registry.values.definitions import WatchDefinition
from registry.values.text.quote import quote
from registry.values.watch_types import RESOURCES, needs_nodes


def hidden_data_error(
    watch: WatchDefinition, permissions: Permissions, *, is_filtered: bool
) -> str:
    """Name the missing permissions that hide data from the watch, or return "".

    A token that may read a part of a list is named only once ACLs have filtered a result.
    """
    if permissions is NO_PERMISSIONS:  # the token could not be looked up
        return ""
    missing = " and ".join(_missing(watch, permissions, is_filtered=is_filtered))
    return missing and _lacks(watch, missing)


def read_error(watch: WatchDefinition, error: RegistryError) -> str:
    """Return the text of a failed read. For a denial, add the missing permission."""
    if isinstance(error, TokenNotFound):
        return f"{error}: {_token(watch)} is unknown, deleted or expired"
    if isinstance(error, PermissionDenied) and error.access:
        return _lacks(watch, f"{error.resource}:{error.access} on {quote(error.name)}")
    return str(error)


def _missing(
    watch: WatchDefinition, permissions: Permissions, *, is_filtered: bool
) -> Iterator[str]:
    resource = RESOURCES[watch.type]
    lists = []
    if watch.type == "keyprefix" or not watch.subject:
        lists.append((resource, watch.subject))
    elif not permissions.would_allow(resource, watch.subject, "read"):
        yield f"{resource}:read on {quote(watch.subject)}"
    if needs_nodes(watch.type, watch.filter):
        lists.append(("node", ""))
    for resource, prefix in lists:
        names = f"{resource}s below {quote(prefix)}" if prefix else f"{resource}s"
        start = prefix.encode("utf-8", "surrogateescape")
        if permissions.hides_all(resource, start):
            yield f"{resource}:read on all {names}"
        elif is_filtered and permissions.hides_some(resource, start):
            yield f"{resource}:read on some {names}"


def _lacks(watch: WatchDefinition, missing: str) -> str:
    remedy = "add that to its policy" if watch.token else 'set "token" in the watch'
    return f"{_token(watch)} lacks {missing}; {remedy}"


def _token(watch: WatchDefinition) -> str:
    return "the watch's token" if watch.token else "the agent's default token"
