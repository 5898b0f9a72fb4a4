"""Detects a directory's layout from its paths, and assigns files to applications and profiles."""

import posixpath
import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from registry.appconfig.documents.parser import format_of
from registry.appconfig.files import folder_layout, manifest_patterns, spring_layout
from registry.appconfig.files.listed_applications import Listed
from registry.appconfig.files.manifest import LayoutName, Manifest
from registry.appconfig.files.misnamed_files import meant_path
from registry.appconfig.files.paths import (
    Place,
    is_documentation,
    is_hidden,
    is_project_file,
    is_server_file,
    is_valid_path,
    stem_of,
    validate_path,
    validate_tree,
)
from registry.appconfig.files.profile_selection import DEFAULT, MANIFEST, SPRING_SUFFIXES, is_name
from registry.appconfig.files.tree import ANY, UNRELEASED, Released
from registry.errors import InvalidInput

ADVICE: Final = f"run `registry release init`, which writes a {MANIFEST}"

#: Matches files that suggest a source repository, or a framework other than Spring. In such a
#: directory we may ask the user for a manifest rather than guess the layout.
_OTHER_FRAMEWORK: Final = re.compile(
    r"package\.json|go\.mod|pyproject\.toml|Gemfile|Cargo\.toml|(.*/)?(Chart\.yaml|appsettings\.json)"
    r"|(values|settings|default|prod|production|config\.\w+)\.(ya?ml|json|toml)"
)
#: Gives the files of `_shared` a lower precedence than all other files.
_SHARED_RANK: Final = -10_000


class Survey(NamedTuple):
    """The files of a directory that a release takes, and the layout that they are in."""

    layout: LayoutName  # "folders", "spring", or "" if only the manifest's rules are used
    places: list[Place]
    left_out: list[str]  # files that are not released, although the manifest does not ignore them
    # A file that may belong to a program other than Spring. If there is such a file, Spring's
    # layout is accepted only if the content of the files confirms it.
    foreign_file: str
    local: frozenset[str] = frozenset()  # the paths in `places` that git ignores

    @property
    def paths(self) -> set[str]:
        return {each.path for each in self.places}

    def validate_layout(self, files: Mapping[str, bytes]) -> None:
        """Raise `InvalidInput` if the directory seems to belong to another framework."""
        paths = {place.path for place in self.places if place.role == "values"} - self.local
        values = (files[path] for path in paths)
        if self.foreign_file and not any(map(spring_layout.SETTING.search, values)):
            raise _unknown_layout(self.foreign_file)


def survey(paths: Iterable[str], manifest: Manifest, released: Released = UNRELEASED) -> Survey:
    """Decide from the paths alone which files are released, for which application and profile.

    Raises `InvalidInput` for an unsafe path, and if the directory needs a manifest.
    """
    paths = sorted(set(paths) - {MANIFEST})
    paths = manifest_patterns.without_ignored(paths, manifest.ignore)
    for path in paths:
        # Reject paths with an empty, "." or ".." part now. The other checks of a path apply only to
        # released files.
        if {"", ".", ".."}.intersection(path.split("/")):
            validate_path(path)
    if not (misnamed := _misnamed(paths, manifest, released)):
        return _survey(paths, manifest, released)
    # Each of these files stops the applications that would get it under its right name.
    found = _survey(sorted({misnamed.get(it, it) for it in paths}), manifest, released)
    right = set(paths) - misnamed.keys()
    places = [each for each in found.places if each.path in right]
    for path, meant in misnamed.items():
        advice = f"rename it, or list it under `ignore` in {MANIFEST}"
        error = f"{path}: its name is close to {meant}, but it would not be read as that: {advice}"
        uses = (each for each in found.places if each.path == meant and each.role != "whole")
        places += (Place(path=path, owners=it.owners, format="yaml", error=error) for it in uses)
        validate_path(path)
    return found._replace(places=places)


def has_applications(paths: list[str]) -> bool:
    """Whether there is a manifest, or a file of values in a known layout. Raises as `survey`."""
    if MANIFEST in paths:
        return True
    return any(place.role == "values" for place in survey(paths, Manifest()).places)


def with_local_files(
    tracked: Survey, paths: Iterable[str], ignored: Iterable[str], manifest: Manifest
) -> Survey:
    """Add those of the files that git ignores which have values for the directory's applications.

    `tracked` is the survey of `paths`, and its layout stays. Any other ignored file is left out.
    """
    ignored = set(filter(is_valid_path, ignored)) - {MANIFEST}
    candidates = manifest_patterns.without_ignored(sorted({*paths, *ignored}), manifest.ignore)
    if not (ignored := ignored.intersection(candidates)):
        return tracked
    candidates = [path for path in candidates if path != MANIFEST]
    places = _places(candidates, manifest, tracked.layout)
    apps = {name for place in tracked.places for name in place.owners}
    apps.update(manifest.applications, *(rule.apps for rule in manifest.files))
    local = [
        place
        for place in places
        if place.path in ignored
        and place.role == "values"
        and all(map(is_name, (*place.owners, place.profile or DEFAULT)))
        and (tracked.layout == "spring" or apps.issuperset(place.owners))
    ]
    # The order of `places` is their precedence. Those that only `tracked` has have no values.
    kept = {*tracked.places, *local}
    ordered = dict.fromkeys((*filter(kept.__contains__, places), *tracked.places))
    return tracked._replace(places=list(ordered), local=frozenset(place.path for place in local))


def _misnamed(paths: list[str], manifest: Manifest, released: Released) -> dict[str, str]:
    """Return the right name of each file whose slip keeps it from being values or a schema."""
    has_folders = manifest.layout == "folders" or any(map(folder_layout.is_typical, paths))
    names = ((path, meant_path(path, manifest, has_folders=has_folders)) for path in paths)
    meant = {path: right for path, right in names if right != path}
    for place in manifest_patterns.places(list(meant), manifest):  # a rule says what the file is
        meant.pop(place.path, None)
    if not meant:
        return {}
    try:
        found = _survey(sorted({meant.get(it, it) for it in paths}), manifest, released)
    except InvalidInput:
        return {}
    parsed = {each.path for each in found.places if each.role != "whole"}
    misnamed = {path: right for path, right in meant.items() if right in parsed}
    if found.layout != "folders":
        return misnamed
    # Here, an extension counts in any case.
    return {it: right for it, right in misnamed.items() if right != _with_small_suffix(it)}


def _with_small_suffix(path: str) -> str:
    rest, suffix = posixpath.splitext(path)
    return rest + suffix.lower()


def _survey(paths: list[str], manifest: Manifest, released: Released) -> Survey:
    places = manifest_patterns.places(paths, manifest)
    taken = {each.path for each in places}
    rest = _unruled(paths, places)
    layout: LayoutName = manifest.layout or ("spring" if manifest.search_paths else "")
    foreign_file = ""
    if not layout and not any(each.role == "values" for each in places):
        layout, foreign_file = recognize(rest, released, has_rules=bool(places))
        if not layout and any(map(folder_layout.is_typical, taken)):
            layout = "folders"  # a rule has taken the file that shows the layout
    places = _with_layout(places, rest, manifest, layout)
    taken = {each.path for each in places}
    validate_tree({MANIFEST, *taken})
    return Survey(layout, places, [each for each in paths if each not in taken], foreign_file)


def _places(paths: list[str], manifest: Manifest, layout: LayoutName) -> list[Place]:
    ruled = manifest_patterns.places(paths, manifest)
    return _with_layout(ruled, _unruled(paths, ruled), manifest, layout)


def _unruled(paths: list[str], ruled: list[Place]) -> list[str]:
    """Return the files that are left for a layout to assign."""
    taken = {place.path for place in ruled}
    return [
        path for path in paths if not (path in taken or is_hidden(path) or is_documentation(path))
    ]


def _with_layout(
    ruled: list[Place], rest: list[str], manifest: Manifest, layout: LayoutName
) -> list[Place]:
    if layout == "spring":
        return _claimed(spring_layout.places(rest, manifest, ruled), manifest) + ruled
    by_layout = folder_layout.places(rest, manifest, ruled) if layout == "folders" else ()
    return sorted(map(_with_shared_below, (*by_layout, *ruled)), key=lambda place: place.priority)


def _claimed(places: list[Place], manifest: Manifest) -> list[Place]:
    """Keep only the files that are shared, or belong to an application that the manifest claims."""
    names = {name for each in places for name in each.owners}
    claimed = {ANY, *filter(Listed(manifest).is_claimed, names)}
    return [each for each in places if not each.owners or claimed.intersection(each.owners)]


def _with_shared_below(place: Place) -> Place:
    if place.owners != (folder_layout.SHARED,):
        return place
    return replace(place, owners=(), rank=place.rank + _SHARED_RANK, priority=-1)


def recognize(paths: list[str], released: Released, *, has_rules: bool) -> tuple[LayoutName, str]:
    """Return the layout, and any file that casts doubt on Spring's. Raises `InvalidInput`."""
    values = [each for each in paths if format_of(each) and not is_project_file(each)]
    readable = [each for each in values if each.endswith(SPRING_SUFFIXES)]
    top = [each for each in readable if "/" not in each]
    if any(spring_layout.is_named_after(each, spring_layout.COMMON) for each in top):
        return "spring", ""
    # Go by the files and not by the repository's name, which all unnamed directories share.
    if not released.in_folders.isdisjoint(paths):
        return "folders", ""
    foreign = next(filter(_OTHER_FRAMEWORK.fullmatch, paths), "")
    # Look for files such as APP/default.yaml, but beware of lookalikes: node-config has
    # config/default.json, and dynaconf may have a default.toml besides its settings.toml.
    ours = [it for it in values if not (foreign and it.startswith("config/"))]
    ours = list(filter(folder_layout.is_typical, ours))
    if ours and not any("/" not in it and _OTHER_FRAMEWORK.fullmatch(it) for it in values):
        return "folders", ""
    if top:
        return "spring", "" if any(each.endswith(".properties") for each in top) else foreign
    mixed = {
        posixpath.dirname(each) for each in readable if not spring_layout.is_in_own_folder(each)
    }
    if own := [each for each in readable if posixpath.dirname(each) not in mixed]:
        # APP/APP.yml alone is no sign of Spring: prometheus/prometheus.yml looks the same.
        is_sure = released.is_spring or any(
            spring_layout.is_named_after(it, spring_layout.COMMON) for it in own
        )
        return "spring", foreign or ("" if is_sure else own[0])
    values = [each for each in values if stem_of(each) != "schema"]
    if unclear := values or [each for each in paths if "/" not in each and is_server_file(each)]:
        if has_rules:
            return "", ""
        raise _unknown_layout(unclear[0])
    return "folders", ""  # the directory has only schemas and files that are served unparsed


def _unknown_layout(path: str) -> InvalidInput:
    return InvalidInput(
        f"cannot tell the application and profile of {path[:255]!r}, because the directory does "
        f"not look like the folder layout (APP/default.yaml) or like Spring's: {ADVICE}. "
        "Or write `layout: folders` there for directories without a default file, "
        "or `layout: spring`"
    )
