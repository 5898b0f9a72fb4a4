"""The layout of Spring Cloud Config Server.

Files override each other in this order, the lowest first: the files without a profile, then the
files of each profile. Within a profile, the root comes before each search path. Within a folder,
`application` comes before `APP`.

The name `a-b.yml` is ambiguous, and both meanings are kept. It has a place as the base of the
application `a-b`, and another as the profile `b` of `a`. If the manifest lists `a-b`, the file has
only the first meaning.
"""

import posixpath
import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from registry.appconfig.documents.values import FileFormat
from registry.appconfig.files.listed_applications import Listed
from registry.appconfig.files.manifest import Manifest
from registry.appconfig.files.manifest_patterns import compiled
from registry.appconfig.files.paths import (
    Place,
    hyphen_splits,
    is_project_file,
    is_valid_path,
    stem_of,
)
from registry.appconfig.files.profile_selection import SPRING_SUFFIXES, is_name
from registry.appconfig.files.tree import ANY

COMMON: Final = "application"
#: The limit on files that are served unparsed, since each adds an entry to every application. If
#: there are more, the files nearest to the root are kept.
WHOLE_FILES_MAX: Final = 400
#: Finds a setting that only Spring has.
SETTING: Final = re.compile(rb"(?m)^(spring|eureka|management)[.:]|^server\.")

_SOURCE_TREE: Final = re.compile(r"(^|/)(src/(main|test)|target|node_modules|docs?|documents?)/")


class _Location(NamedTuple):
    """The root, or a folder that matches a search path."""

    rank: int
    app: str = ""  # the part of the folder's path that matched {app}
    profile: str = ""


def is_named_after(path: str, name: str) -> bool:
    return path.endswith(SPRING_SUFFIXES) and f"{stem_of(path)}-".startswith(f"{name}-")


def is_in_own_folder(path: str) -> bool:
    """Whether a file is in its application's folder, as `web/web.yml` or `web/application.yml`."""
    folder = posixpath.dirname(path)
    return path.count("/") == 1 and (is_named_after(path, COMMON) or is_named_after(path, folder))


def places(paths: Sequence[str], manifest: Manifest, ruled: Sequence[Place]) -> list[Place]:
    """Assign the files to applications and profiles, lowest precedence first.

    Source code, documentation and unsafe paths are skipped. `ruled` has the places of the files
    that match a rule of the manifest.
    """
    paths = list(filter(is_valid_path, paths))
    listed = Listed(manifest)
    locations = _locations(paths, manifest, listed)
    ordered = []
    for path in paths:
        folder = posixpath.dirname(path)
        suffix = posixpath.splitext(path)[1]
        if suffix in SPRING_SUFFIXES and (location := locations.get(folder)):
            for name, place in _readings(path, location, listed):
                order = location.rank, folder, name != COMMON, SPRING_SUFFIXES.index(suffix)
                ordered.append((order, place))
    found = [place for _, place in sorted(ordered, key=lambda each: each[0])]
    values = {each.path for each in found}
    own_folders = {it for it in map(posixpath.dirname, values) if locations[it].app}
    for each in ruled:
        folder = posixpath.dirname(each.path)
        if folder in locations and locations[folder].app in each.owners:
            own_folders.add(folder)
    others = [it for it in paths if it not in values and not _is_code(it, locations)]
    others.sort(key=lambda each: each.count("/"))
    for path in others[:WHOLE_FILES_MAX]:
        found += _whole(path, locations, own_folders, listed)
    return found + [Place(path=it, owners=(ANY,), role="whole", name=it) for it in sorted(values)]


def _folders_above(path: str) -> Iterator[str]:
    while path:
        yield (path := posixpath.dirname(path))


def _locations(paths: Sequence[str], manifest: Manifest, listed: Listed) -> dict[str, _Location]:
    """Return the folders in which Spring would look for files: the root and the search paths.

    The default search path is `{app}`.
    """
    given = [each.replace("{application}", "{app}") for each in manifest.search_paths]
    patterns = [compiled(each) for each in ("", *(given or ["{app}"]))]
    # Try literal search paths first, so that `{app}` does not take such a folder for an
    # application.
    ranked = sorted(enumerate(patterns), key=lambda each: each[1].groups)
    found: dict[str, _Location] = {}
    for folder in {each for path in paths for each in _folders_above(path)}:
        for rank, pattern in ranked:
            match = pattern.fullmatch(folder)
            if match and all(map(is_name, match.groups())):
                location = _Location(rank, **match.groupdict())
                first = found.setdefault(folder, location)
                if first.profile and not first.app and location.app in listed.names:
                    found[folder] = location  # a listed application's folder is no profile's
    return found


def _is_code(path: str, locations: dict[str, _Location]) -> bool:
    is_searched = posixpath.dirname(path) in locations
    return is_project_file(path) or (not is_searched and _SOURCE_TREE.search(path) is not None)


def _readings(path: str, location: _Location, listed: Listed) -> Iterator[tuple[str, Place]]:
    """Yield a `Place` for each application and profile that this file's name can stand for."""
    stem = stem_of(path)
    for name, profile in [(stem, ""), *hyphen_splits(stem)]:
        if not location.app and listed.is_for_another(stem, name):
            break  # the remaining names are shorter still
        app = location.app if name == COMMON else name
        if is_name(name) and is_name(profile or name) and location.app in ("", app):
            place = Place(
                path=path,
                owners=(app,) if app else (),
                profile=profile or location.profile,
                needs=(location.profile,) if profile and location.profile else (),
                format=format_of(path),
                dialect="spring",
                rank=1 if profile else 0,
            )
            yield name, place


def format_of(path: str) -> FileFormat:
    return "properties" if path.endswith(".properties") else "yaml"


def _whole(
    path: str, locations: dict[str, _Location], own_folders: set[str], listed: Listed
) -> Iterator[Place]:
    """Yield a `Place` for each name by which an unparsed file can be fetched.

    The names are its paths relative to the root and to each search folder above it. If two files
    get the same name, the root's file wins, as in Spring.
    """
    folders = [each for each in _folders_above(path) if each in locations]
    # A file in an application's own folder belongs to that application. Otherwise a change of the
    # file would affect all applications.
    by_folder = next(((locations[it].app, ANY) for it in folders if it in own_folders), ())
    only_for = by_folder or _owners_by_name(stem_of(path), listed)
    for folder in folders:
        location = locations[folder]
        yield Place(
            path=path,
            owners=(location.app,) if location.app else only_for,
            role="whole",
            name=path[len(folder) :].lstrip("/"),
            profile=location.profile,
            dialect="spring",
            priority=-location.rank,
        )


def _owners_by_name(stem: str, listed: Listed) -> tuple[str, ...]:
    """Return the applications that may fetch an unparsed file, or () for all.

    If `shop-admin.json` were for all, `shop` would get it as `shop.json` for the profile `admin`.
    """
    names = [stem, *(name for name, _ in hyphen_splits(stem))]
    claimed = [each for each in names if is_name(each) and listed.is_claimed(each)]
    owners = [each for each in claimed if not listed.is_for_another(stem, each)]
    return () if owners == claimed else (*owners, ANY)
