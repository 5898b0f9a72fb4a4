"""The layout of Spring Cloud Config Server.

The lowest first: the files without a profile, then those of each profile. Among these: the root,
then each search path. In a folder: `application`, then `APP`.

That server learns the application from the request, so `a-b.yml` can be both an application and a
profile. A release must know whose file it is: `Names` decides, or asks.
"""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from registry.features.appconfig.files.layers import Parser, Part
from registry.features.appconfig.files.manifest import Manifest, ambiguous
from registry.features.appconfig.files.paths import (
    Place,
    hyphen_splits,
    is_profile,
    is_project_file,
    stem_of,
    whole_file,
)
from registry.features.appconfig.files.patterns import compiled

COMMON: Final = "application"
#: The lowest first.
SUFFIXES: Final = (".yaml", ".yml", ".properties")
_KEY_SUFFIXES: Final = (".jks", ".jceks", ".keystore", ".p12", ".pfx", ".pem", ".key")
#: Names of applications often end like this.
_ROLE: Final = re.compile(r"api|serv|svc|worker|web|ui|admin|gateway|client|job|consumer|provider")


class Found(NamedTuple):
    """A file in a search path."""

    path: str
    name: str  # below the search path
    rank: int
    app: str = ""  # from the name of the folder
    profile: str = ""

    @property
    def has_values(self) -> bool:
        return self.name.endswith(SUFFIXES) and "/" not in self.name


def is_named_after(path: str, name: str) -> bool:
    return path.endswith(SUFFIXES) and f"{stem_of(path)}-".startswith(f"{name}-")


def base_of(path: str) -> str:
    """The name of a file without its suffix, and without a usual profile."""
    name, _, ending = stem_of(path).rpartition("-")
    return name if name and is_profile(ending) else stem_of(path)


def is_in_own_folder(path: str) -> bool:
    """Whether the search path `{app}` finds this file."""
    folder = posixpath.dirname(path)
    return path.count("/") == 1 and (is_named_after(path, COMMON) or is_named_after(path, folder))


def search(paths: Sequence[str], manifest: Manifest) -> list[Found]:
    """The files in the root and in the search paths. The default search path is `{app}`."""
    given = [each.replace("{application}", "{app}") for each in manifest.search_paths]
    patterns = [compiled(each) for each in ("", *(given or ["{app}"]))]
    # A folder that is listed by its name is not an application.
    ranked = sorted(enumerate(patterns), key=lambda each: each[1].groups)
    paths = [each for each in paths if not is_project_file(each)]
    top = (each for each in paths if "/" not in each and each.endswith(SUFFIXES))
    apps = {*manifest.applications, *map(base_of, top)} - {COMMON}
    folders: dict[str, Found] = {}
    for path in paths:
        folder, name = posixpath.split(path)
        for rank, pattern in ranked:
            if match := pattern.fullmatch(folder):
                found = Found(path, name, rank, **match.groupdict())
                is_taken = _is_read(found) if found.has_values else found.app in apps
                if is_taken or not pattern.groups:
                    folders.setdefault(folder, found)
                    break
    located = (_located(path, folders) for path in paths)
    return [each for each in located if each and (not each.has_values or _is_read(each))]


def _is_read(found: Found) -> bool:
    return not found.app or any(is_named_after(found.name, each) for each in (COMMON, found.app))


def _located(path: str, folders: dict[str, Found]) -> Found | None:
    """Only the folder of an application includes its subfolders."""
    folder = parent = posixpath.dirname(path)
    while folder and folder not in folders:
        folder = posixpath.dirname(folder)
    found = folders.get(folder)
    if found and (folder == parent or (found.app and not path.endswith(SUFFIXES))):
        return found._replace(path=path, name=path[len(folder) :].lstrip("/"))
    return None


class Names:
    """Splits the names of files into application and profile."""

    def __init__(
        self, files: Sequence[Found], manifest: Manifest, parts: Mapping[str, list[Part]]
    ) -> None:
        """`parts`, by path, help: they mention profiles, and their own application."""
        files = [each for each in files if each.has_values]
        self._declared = {*manifest.profiles}
        self._listed = {*manifest.applications, *(each.app for each in files)}
        self.profiles = self._declared | {each.profile for each in files}
        for path, each in parts.items():
            self._learn(path, each)
        stems = {stem_of(each.name) for each in files}
        splits = [each for stem in stems - self._listed for each in hyphen_splits(stem)]
        bases = stems | {name for name, ending in splits if is_profile(ending)}
        # An ending that several applications share is a profile.
        variants = Counter(it for name, it in splits if name in bases and not _ROLE.match(it))
        self.profiles.update(each for name, each in splits if name == COMMON or variants[each] > 1)
        # Beside orders.yml, orders-prod-eu.yml is a profile.
        self.profiles.update(
            it for name, it in splits if name in stems and is_profile(it.split("-")[0])
        )
        readings = {self.split(each) for each in files}
        self._profile_counts = Counter(app for app, _ in readings)
        self._certain = {
            COMMON,
            *self._listed,
            *(app for app, it in readings if it and (app, "") in readings),
        }

    def _learn(self, path: str, parts: list[Part]) -> None:
        for part in parts:
            self.profiles.update(part.profiles, part.groups, *part.groups.values())
            app = part.application
            has_profile = any(is_profile(each, self._declared) for _, each in hyphen_splits(app))
            if app not in {"", COMMON} and is_named_after(path, app) and not has_profile:
                self._listed.add(app)
                self.profiles.add(stem_of(path)[len(app) + 1 :])

    def split(self, file: Found) -> tuple[str, str]:
        """The application or `COMMON`, and the profile."""
        stem = stem_of(file.name)
        splits = [(stem, ""), *hyphen_splits(stem)]
        plausible = [each for each in splits if not each[1] or is_profile(each[1], self.profiles)]
        best = [each for each in splits if each[0] == file.app]
        if not file.app:
            best += (each for each in plausible if each[0] in self._listed)
        best += (each for each in splits if each[0] == COMMON)
        return best[0] if best else plausible[-1]

    def readings(self, file: Found) -> list[tuple[str, str]]:
        """More than one if the manifest lists the names of both, which is how Spring reads it."""
        first = self.split(file)
        splits = [] if file.app else hyphen_splits(stem_of(file.name))
        others = (it for it in splits if it[0] in self._listed and it[1] in self._declared)
        return list(dict.fromkeys((first, *others)))

    def doubt(self, file: Found) -> tuple[str, str, str] | None:
        """If the name has two meanings: an application, and a shorter one with its profile."""
        (app, profile), stem = self.split(file), stem_of(file.name)
        if app in self._certain or profile in self._declared:
            return None
        for name, ending in hyphen_splits(stem):
            if len(name) < len(app) and (name in self._profile_counts or name in self._listed):
                return app, name, ending
            if not profile and "-" in ending and is_profile(ending.split("-")[0]):
                return app, name, ending  # orders-prod-eu.yml
        is_lone = profile and not is_profile(profile) and self._profile_counts[app] == 1
        return (stem, app, profile) if is_lone else None


def parts_of(file: Found, parser: Parser) -> list[Part]:
    return parser.parts(_values(file, COMMON, ""))


def places(files: Sequence[Found], manifest: Manifest, parser: Parser) -> list[Place]:
    """The lowest first. Raises `InvalidInput` for a name that has two meanings."""
    values = [each for each in files if each.has_values]
    names = Names(values, manifest, {each.path: parts_of(each, parser) for each in values})
    ordered = []
    for file in values:
        if doubt := names.doubt(file):
            raise ambiguous(file.path, *doubt)
        suffix = SUFFIXES.index("." + file.name.rpartition(".")[2])
        if len(readings := names.readings(file)) > 1:
            readers = " and ".join(name for name, _ in readings)
            advice = "list its name under `applications` or under `profiles`, not both"
            parser.warnings.append(f"{file.path} can be read by {readers}: {advice}")
        for name, profile in readings:
            order = file.rank, posixpath.dirname(file.path), name != COMMON, suffix
            ordered.append((order, _values(file, name, profile)))
    found = [place for _, place in sorted(ordered, key=lambda each: each[0])]
    known = names.profiles | {each.profile for each in found}
    others = sorted((each for each in files if not each.has_values), key=lambda each: each.rank)
    apps = {*manifest.applications, *(name for each in found for name in each.owners)}
    whole = [_whole(each, known, apps) for each in others]
    parser.warnings.extend(
        f"each application here can read {each.path}: move it into the folder of its own"
        for each in whole
        if len(apps) > 1 and not each.owners and each.path.lower().endswith(_KEY_SUFFIXES)
    )
    return found + whole


def _values(file: Found, name: str, profile: str) -> Place:
    app = file.app if name == COMMON else name
    return Place(
        path=file.path,
        owners=(app,) if app else (),
        profile=profile or file.profile,
        needs=(file.profile,) if profile and file.profile else (),
        format="properties" if file.name.endswith(".properties") else "yaml",
        dialect="spring",
        rank=1 if profile else 0,
    )


def _whole(file: Found, known: set[str], apps: set[str]) -> Place:
    """`APP.jks` and `APP-prod.json` are only for that application, wherever they lie."""
    stem = stem_of(file.name)
    bases = (name for name, ending in hyphen_splits(stem) if is_profile(ending, known))
    app = file.app or next((it for it in (stem, *bases, stem.split(".")[0]) if it in apps), "")
    place = whole_file(file.path, file.name, (app,) if app else (), known)
    return msgspec.structs.replace(
        place, profile=file.profile or place.profile, rank=file.rank, dialect="spring"
    )
