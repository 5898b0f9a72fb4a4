"""The config server's permissions: ACL rules for these KV paths. The keys need not exist.

config/APP/default/           read: what applies to all profiles
config/APP/profile/PROFILE/   read: what applies to one profile
all of config/APP/            read: plans and stored files. Write: releases and overrides
config/APP/rollback           write: go back, pause and resume
approvals/APP                 write: approve the release of another person, or reject it
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import astuple, replace

from registry.acl.permissions import Permissions
from registry.appconfig.files.tree import ANY
from registry.appconfig.revisions.revision import Override, Revision
from registry.errors import PermissionDenied
from registry.state.acl.declarations import validate_stored
from registry.state.acl.tables import find_token, login_name
from registry.state.authors import Author, shown_author
from registry.storage.store import Reader
from registry.values.acl import ANONYMOUS_ACCESSOR

ROOT: Final = b"config/"
_APPROVALS: Final = "approvals/"
_NAME_MAX: Final = 64


def below_root(path: str) -> bytes:
    return ROOT + path.encode("utf-8", "surrogateescape")


def folder_of(app: str) -> bytes:
    return _guarding_prefix(app, "")


def prefix_of(app: str, profile: str = "") -> bytes:
    return _guarding_prefix(app, f"profile/{profile}/" if profile else "default/")


def _guarding_prefix(app: str, part: str) -> bytes:
    """Return the prefix that guards a part of an application. `app` may come from a request.

    A Spring repository answers for any name, but two kinds of names have no folder of their own,
    and so need all of `config/`. The name `*` gets the files of every application. The folder of a
    name such as `web/default` would lie within that of `web`.
    """
    return ROOT if app == ANY or "/" in app else below_root(f"{app}/{part}")


def claim_prefix(claim: str) -> bytes:
    """The prefix that covers each application of a claim: `config/team-` for `team-*`."""
    return below_root(claim[:-1]) if claim.endswith(ANY) else folder_of(claim)


def secret_key(app: str, profile: str, name: str) -> bytes:
    """Return the key name on which a token needs `read-secret` to read this secret."""
    return prefix_of(app, profile) + name.replace(".", "/").encode()


def may_read(permissions: Permissions, prefix: bytes) -> bool:
    """Whether the token may read every key with this prefix."""
    return permissions.allows("key", prefix, "read") and not permissions.hides_some("key", prefix)


def would_read_profile(permissions: Permissions, app: str, profile: str) -> bool:
    """Unlike `may_read`, this does not count as a use or a denial of the permission."""
    prefix = prefix_of(app, profile)
    is_allowed = permissions.would_allow("key", prefix, "read")
    return is_allowed and not permissions.hides_some("key", prefix)


def may_read_folder(permissions: Permissions, app: str) -> bool:
    return may_read(permissions, folder_of(app))


def may_read_claims(permissions: Permissions, claims: Iterable[str]) -> bool:
    return all(may_read(permissions, claim_prefix(each)) for each in claims)


def validate_reader(permissions: Permissions, prefix: bytes) -> None:
    """Raise `PermissionDenied` unless the token may read every key with this prefix."""
    permissions.validate("key", prefix, "read")
    if not may_read(permissions, prefix):
        name = prefix.decode(errors="replace")
        raise PermissionDenied(f"Permission denied: the token may not read all of {name}")


def validate_any(permissions: Permissions) -> None:
    """Raise `PermissionDenied` for a token that has no rule for any application."""
    if permissions.hides_all("key", ROOT):
        permissions.validate("key", ROOT, "read")


def validate_proposer(permissions: Permissions) -> None:
    """Like `validate_any`, but an approver passes too: a rejection is proposed as a rollback."""
    if permissions.hides_all("key", _APPROVALS.encode()):
        validate_any(permissions)


def may_list(permissions: Permissions, app: str) -> bool:
    """Whether the token may see an application's releases.

    It needs the right to read, approve or roll back the application.
    """
    return (
        may_read_folder(permissions, app)
        or permissions.enforced.would_allow("key", _rollback_key(app), "write")
        or may_approve(permissions, app)
    )


def validate_writer(permissions: Permissions, claims: Iterable[str]) -> None:
    """Raise `PermissionDenied` unless the token may change all of these applications or claims."""
    for claim in claims:
        prefix = claim_prefix(claim).decode(errors="surrogateescape")
        validate_stored(permissions, "key", prefix, "write-tree")


def validate_rollback(permissions: Permissions, app: str) -> None:
    permissions.validate("key", _rollback_key(app), "write")


def may_approve(permissions: Permissions, app: str) -> bool:
    return permissions.enforced.would_allow("key", _approval_key(app), "write")


def validate_approver(permissions: Permissions, app: str) -> None:
    permissions.enforced.validate("key", _approval_key(app), "write")


def person_of(reader: Reader, accessor: str) -> str:
    """Identify the person behind a token: the subject of its login, or else its accessor."""
    token = find_token(reader, accessor) if accessor else None
    return token.subject if token and token.subject else accessor


def name_of(reader: Reader, accessor: str) -> str:
    """Name a token for colleagues: its login, its description, or else ""."""
    token = find_token(reader, accessor) if accessor else None
    if token is None:
        return ""
    return login_name(reader, token) or (token.subject or token.description)[:_NAME_MAX]


def signature_of(reader: Reader, accessor: str) -> str:
    """Like `name_of`, but a token without a name is called by the start of its accessor."""
    is_known = accessor not in ("", ANONYMOUS_ACCESSOR)
    return name_of(reader, accessor) or f"token {accessor[:8]}" if is_known else ""


def shown_revision(permissions: Permissions, revision: Revision) -> Revision:
    """Return a copy of the revision whose overrides name only authors that the token may see."""

    def shown(override: Override) -> Override:
        author = shown_author(permissions, Author(*override.author))
        return replace(override, author=astuple(author) if author else ())

    return replace(revision, overrides=tuple(map(shown, revision.overrides)))


def _rollback_key(app: str) -> str:
    return f"config/{app}/rollback"


def _approval_key(app: str) -> str:
    return _APPROVALS + app
