"""The permissions of the config server. They are rules for names of keys, which need not exist.

config/APP/default/             read or change what applies to all profiles
config/APP/profile/PROFILE/     … to one profile
config/APP/instance/INSTANCE/   … to one instance
config/APP/rollback             write: abort a rollout, or return to an earlier release
config/APP/approve              write: approve the release of another token
all of config/APP/              read: plans and stored files. Write: schema, manifest, purge
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from msgspec.structs import astuple, replace

from registry.acl.permissions import Permissions
from registry.errors import PermissionDenied
from registry.features.appconfig.store.revisions import Override, Revision, Scope
from registry.state.acl.declarations import validate_stored
from registry.state.authors import Author, shown_author
from registry.values.quote import first_few

ROOT: Final = b"config/"


def folder_of(owner: str) -> bytes:
    return ROOT + f"{owner}/".encode("utf-8", "surrogateescape")


def prefix_of(scope: Scope) -> bytes:
    rest = f"profile/{scope.profile}" if scope.profile else "default"
    return folder_of(f"{scope.owner}/{f'instance/{scope.instance}' if scope.instance else rest}")


def secret_key(scope: Scope, name: str) -> bytes:
    """The name on which the reader of a secret needs `read-secret`."""
    return prefix_of(scope) + name.replace(".", "/").encode()


def may_read(permissions: Permissions, prefix: bytes) -> bool:
    """Whether the token may read each name with this prefix."""
    return permissions.allows("key", prefix, "read") and not permissions.hides_some("key", prefix)


def may_read_folder(permissions: Permissions, owner: str) -> bool:
    return may_read(permissions, folder_of(owner))


def validate_folder(permissions: Permissions, owner: str) -> None:
    """Raise `PermissionDenied` unless the token may read all of an application."""
    permissions.validate("key", folder_of(owner), "read")
    if not may_read_folder(permissions, owner):
        raise PermissionDenied(f"Permission denied: the token may not read all of {owner}")


def validate_any(permissions: Permissions) -> None:
    """Raise `PermissionDenied` for a token that has no rule for any application."""
    if permissions.hides_all("key", ROOT):
        permissions.validate("key", ROOT, "read")


def may_list(permissions: Permissions, owner: str) -> bool:
    """Whether the token sees the releases of an application: it may read, approve or end them."""
    return (
        may_read_folder(permissions, owner)
        or may_roll_back(permissions, owner)
        or may_approve(permissions, owner)
    )


def may_approve(permissions: Permissions, owner: str) -> bool:
    return permissions.enforced.would_allow("key", f"config/{owner}/approve", "write")


def may_roll_back(permissions: Permissions, owner: str) -> bool:
    return permissions.enforced.would_allow("key", _rollback_key(owner), "write")


def validate_approver(permissions: Permissions, owners: Collection[str]) -> None:
    """Raise `PermissionDenied` unless the token may approve all. Its text names those it may."""
    try:
        for owner in owners:
            validate_stored(permissions, "key", f"config/{owner}/approve", "write")
    except PermissionDenied as error:
        if not (own := [each for each in owners if may_approve(permissions, each)]):
            raise
        text = f"Permission denied: limit the approval to {first_few(own, 5)} (-app)"
        raise PermissionDenied(text, error.decision) from error


def validate_rollback(permissions: Permissions, owners: Iterable[str]) -> None:
    for owner in owners:
        validate_stored(permissions, "key", _rollback_key(owner), "write")


def validate_owner(permissions: Permissions, owners: Iterable[str]) -> None:
    """Raise `PermissionDenied` unless the token may change all of these applications."""
    for owner in owners:
        validate_stored(permissions, "key", f"config/{owner}/", "write-tree")


def shown_revision(permissions: Permissions, revision: Revision) -> Revision:
    """The revision with those authors of its overrides that the token may see."""

    def shown(override: Override) -> Override:
        author = shown_author(permissions, Author(*override.author))
        return replace(override, author=astuple(author) if author else ())

    return replace(revision, overrides=tuple(map(shown, revision.overrides)))


def _rollback_key(owner: str) -> str:
    return f"config/{owner}/rollback"
