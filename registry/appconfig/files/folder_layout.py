"""Our layout: one folder for each application, and `_shared` for all.

APP/default.yaml    the values for every profile
APP/PROFILE.yaml    the values for one profile
APP/schema.json     a JSON Schema for the merged configuration
APP/nginx.conf      any other file is served whole
"""

import posixpath
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator
from typing import Final

from registry.appconfig.documents.parser import format_of
from registry.appconfig.files.manifest import Manifest
from registry.appconfig.files.paths import Place, hyphen_splits, is_project_file, stem_of
from registry.appconfig.files.profile_selection import DEFAULT, MANIFEST

#: The folder whose files all applications of the directory get.
SHARED: Final = "_shared"


def is_typical(path: str) -> bool:
    """Whether a path is typical of the folder layout: `APP/default.*` or `_shared/*`."""
    is_ours = stem_of(path) == DEFAULT or path.startswith(f"{SHARED}/")
    return is_ours and path.count("/") == 1


def is_unlisted_ini(place: Place) -> bool:
    """Whether this layout serves an INI file whole, only because no profile has the file's name."""
    is_by_layout = place.role == "whole" and not (place.format or place.dialect or place.profile)
    return is_by_layout and place.path.count("/") == 1 and format_of(place.path) == "ini"


def places(paths: Iterable[str], manifest: Manifest, ruled: Iterable[Place]) -> Iterator[Place]:
    """Assign the files that match no rule. `ruled` has the places of the files that match one.

    A folder is an application if it has a file of its own that is not code, or if a rule names it.
    """
    named = set[str]()
    profiles = defaultdict(set)  # folder -> the profiles whose own file a rule has taken
    for each in ruled:
        named.update([SHARED] if each.path.startswith(f"{SHARED}/") else [], each.owners)
        if stem_of(each.path) == each.profile:
            profiles[posixpath.dirname(each.path)].add(each.profile)
    folders = defaultdict(list)
    for path in paths:
        owner, _, name = path.partition("/")
        if name:
            folders[owner].append(name)
    for owner, names in folders.items():
        if owner in named or any("/" not in each and not _is_code(each) for each in names):
            yield from _folder(owner, names, profiles[owner].union(manifest.profiles))


def _is_code(name: str) -> bool:
    # Do not skip compose.yaml, because "compose" is also a common name for a profile.
    return is_project_file(name) and stem_of(name) != "compose"


def _folder(owner: str, names: list[str], profiles: set[str]) -> Iterator[Place]:
    by_stem: dict[str, str] = {}
    others = []
    # Parse INI files only beside a default.ini, so that php.ini does not become the profile "php".
    has_ini_values = f"{DEFAULT}.ini" in map(str.lower, names)
    for name in names:
        path = f"{owner}/{name}"
        stem = stem_of(name)
        format = format_of(name)
        is_foreign = format == "ini" and not has_ini_values and stem not in profiles
        if "/" in name or format is None or is_foreign:
            others.append(name)
        elif by_stem.setdefault(stem, path) != path:
            advice = f"keep one, or write `ignore: [{path}]` into {MANIFEST}"
            error = f"{by_stem[stem]} and {path} have the same name: {advice}"
            yield Place(path=path, owners=(owner,), format=format, error=error)
        elif stem == "schema":
            yield Place(path=path, owners=(owner,), role="schema")
        else:
            profile = "" if stem == DEFAULT else stem
            yield Place(path=path, owners=(owner,), profile=profile, format=format)
    known = {*by_stem, *profiles} - {"schema"}
    yield from (_whole(owner, name, known) for name in others)


def _whole(owner: str, name: str, profiles: Container[str]) -> Place:
    """Return the `Place` (application, profile and served name) of a file that is not parsed.

    `logback-prod.xml` and `prod/logback.xml` are served only to readers of the profile `prod`.
    """
    path = f"{owner}/{name}"
    folder, _, rest = name.partition("/")
    if rest and folder in profiles:
        return Place(path=path, owners=(owner,), role="whole", name=rest, profile=folder)
    endings = [ending for _, ending in hyphen_splits(stem_of(name)) if ending in profiles]
    profile = endings[-1] if endings else ""
    return Place(path=path, owners=(owner,), role="whole", name=name, profile=profile)
