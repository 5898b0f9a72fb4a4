"""Keeps a `deny` rule in force for a Spring file that two application names select.

`a-b.yml` is the profile `b` of `a`, and also the base file of `a-b`. If one ACL rule allows both
names, a `deny` rule for either name covers the file. A rule that allows only the requested name is
more specific, and wins.
"""

from collections.abc import Iterable

from registry.acl.permissions import Permission, Permissions
from registry.appconfig.files.paths import hyphen_splits, stem_of
from registry.appconfig.files.profile_selection import File
from registry.appconfig.files.tree import ANY
from registry.appconfig.revisions.revision import Revision
from registry.errors import PermissionDenied
from registry.features.appconfig.tables.permissions import below_root, may_read_folder, prefix_of
from registry.features.appconfig.tables.repositories import best_claim, get_repository
from registry.features.appconfig.tables.served_releases import ServedRelease
from registry.storage.store import Reader


def other_name_error(
    permissions: Permissions, reader: Reader, current: ServedRelease, files: Iterable[File]
) -> str | None:
    """Return an error if the token is denied one of these Spring files under its other name."""
    app = current.app
    if not permissions.hides_some("key", below_root(app.partition("-")[0])):
        return None
    if not (stems := _named_after(app, files)):
        return None
    claims = set(get_repository(reader, current.repository).claims)
    # If the manifest lists the application, shorter names do not get its files.
    length_min = len(best_claim(claims, app).removesuffix(ANY)) - 1
    for stem, own_profile in stems:
        for name, profile in [(stem, ""), *hyphen_splits(stem)]:
            if (
                name != app
                and len(name) >= length_min
                and _has_same_rule(permissions, prefix_of(app, own_profile), min(name, app))
                and permissions.hides_some("key", prefix_of(name, profile))
                and best_claim(claims, name)
            ):
                return (
                    f"Permission denied: a file of {app} is also a file of {name}, which the token "
                    f"may not read. List {max(name, app)} under `applications` in registry.yaml, "
                    f"or give the token a rule for config/{app}/"
                )
    return None


def validate_other_names(
    permissions: Permissions, reader: Reader, current: ServedRelease, revisions: Iterable[Revision]
) -> None:
    """Raise `PermissionDenied` if the token is denied one of the files under another name."""
    if error := other_name_error(permissions, reader, current, _spring_files(revisions)):
        raise PermissionDenied(error)


def may_read_revisions(
    permissions: Permissions, current: ServedRelease, revisions: Iterable[Revision], reader: Reader
) -> bool:
    """Whether the token may read all files of these revisions of an application."""
    files = _spring_files(revisions)
    return may_read_folder(permissions, current.app) and not other_name_error(
        permissions, reader, current, files
    )


def _spring_files(revisions: Iterable[Revision]) -> Iterable[File]:
    return (file for it in revisions if it.content.prefers_first_file for file in it.content.files)


def _named_after(app: str, files: Iterable[File]) -> list[tuple[str, str]]:
    """Return the stem and profile of each settings file of `app` that is outside its own folder."""
    shared = (it for it in files if it.role == "values" and app not in it.path.split("/")[:-1])
    found = {(stem_of(each.path), each.profile) for each in shared}
    return sorted(each for each in found if f"{each[0]}-".startswith(f"{app}-"))


def _has_same_rule(permissions: Permissions, prefix: bytes, shorter: str) -> bool:
    """Whether the rule that allows `prefix` is for all names that begin with `shorter`."""
    keys = (each.decode() + "\0" for each in (prefix, below_root(shorter)))
    own, common = (permissions.explain(Permission("key", each, "read")) for each in keys)
    return common.allowed and own.rule == common.rule
