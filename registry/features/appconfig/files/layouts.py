"""Recognizes the layout of a directory from its paths, and gives each file its place."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from registry.errors import InvalidInput
from registry.features.appconfig.documents.parsing import format_of
from registry.features.appconfig.files import folders, patterns, spring
from registry.features.appconfig.files.content import MANIFEST
from registry.features.appconfig.files.manifest import Manifest
from registry.features.appconfig.files.paths import (
    Place,
    is_documentation,
    is_hidden,
    is_profile,
    is_project_file,
    is_server_file,
    stem_of,
    validate_path,
    validate_tree,
)

PATHS_MAX: Final = 100_000
ADVICE: Final = f"run `registry release init`, which proposes a {MANIFEST}"

#: Names that other tools give to their files. They are neither applications nor profiles.
_FOREIGN: Final = re.compile(r"(appsettings|settings|config|values|Chart)(\..*)?")
#: The root of a program has such a file. Its folders are no applications.
_PROGRAM: Final = re.compile(
    r"([^/]+/)?(package\.json|go\.mod|pyproject\.toml|Gemfile|Cargo\.toml|src/.*/.*)"
)
CONFIG_FOLDERS: Final = ("config", "configs", "configuration", "conf", "etc", "settings")


class Survey(NamedTuple):
    """The files that a release takes."""

    places: list[Place]
    of_spring: list[spring.Found]  # their places also depend on what they say
    left_out: list[str]  # although the manifest does not ignore them

    @property
    def paths(self) -> set[str]:
        return {each.path for each in self.places} | {each.path for each in self.of_spring}


def survey(paths: Iterable[str], manifest: Manifest, recognized: str = "") -> Survey:
    """Raises `InvalidInput` for an unsafe path, and if the layout is unclear."""
    paths = sorted(set(paths) - {MANIFEST})
    if len(paths) > PATHS_MAX:
        raise InvalidInput(f"the directory has over {PATHS_MAX} files: release a folder of it")
    paths = patterns.without_ignored(paths, manifest.ignore)
    for path in paths:
        # Other odd names matter only if the release takes the file.
        if not path.isprintable() or {"", ".", ".."}.intersection(path.split("/")):
            validate_path(path)
    found = Survey(patterns.places(paths, manifest), [], [])
    taken = found.paths
    rest = [
        each for each in paths if not (each in taken or is_hidden(each) or is_documentation(each))
    ]
    layout: str = manifest.layout or ("spring" if manifest.search_paths else "")
    if not layout and not any(each.role == "values" for each in found.places):
        layout = recognized or recognize(rest)
    if layout == "folders":
        found.places[:0] = folders.places(rest, manifest)
    elif layout == "spring":
        found.of_spring.extend(spring.search(rest, manifest))
    taken = found.paths
    validate_tree({MANIFEST, *taken})
    return found._replace(left_out=[each for each in paths if each not in taken])


def recognize(paths: list[str]) -> str:
    """Return "folders" or "spring". Raises `InvalidInput` if it is both, or another layout."""
    values = [each for each in paths if format_of(each) and not is_project_file(each)]
    near = [each for each in values if each.count("/") <= 1]
    top = [each for each in near if "/" not in each and each.endswith(spring.SUFFIXES)]
    springs = [each for each in top if spring.is_named_after(each, spring.COMMON)]
    ours = list(filter(folders.is_typical, near))
    is_program = any(map(_PROGRAM.fullmatch, paths))
    if is_program:
        ours = [each for each in ours if not each.startswith("config/")]  # node-config's
    if not springs and not ours:
        springs = top + list(filter(spring.is_in_own_folder, near))
        ours = [each for each in near if is_profile(stem_of(each))]
        unclear = (values or paths) if is_program else list(_foreign(near)) if near else values
        if not (unclear or ours):
            unclear = _outside(paths, values, springs)
        if unclear:
            raise InvalidInput(f"cannot tell the application and profile of {unclear[0]}: {ADVICE}")
    if springs and (strays := _beside_common(near)):
        raise InvalidInput(f"cannot tell the application and profile of {strays[0]}: {ADVICE}")
    if springs and ours:
        raise InvalidInput(
            f"{springs[0]} is named as for Spring, but {ours[0]} as APP/PROFILE: "
            f"write `layout: spring` or `layout: folders` into {MANIFEST}"
        )
    return "spring" if springs else "folders"


def _beside_common(paths: list[str]) -> list[str]:
    """Files such as config/orders.yml beside config/application.yml: that may be a search path."""
    taken = {posixpath.dirname(each) for each in paths if spring.is_in_own_folder(each)}
    taken.intersection_update(CONFIG_FOLDERS)
    inside = (it for it in paths if posixpath.dirname(it) in taken and it.endswith(spring.SUFFIXES))
    return [each for each in inside if not spring.is_in_own_folder(each)]


def _outside(paths: list[str], values: list[str], springs: list[str]) -> list[str]:
    """The configuration that a layout would leave out, if no name proves that layout."""
    if not springs:
        return [each for each in paths if "/" not in each and is_server_file(each)]
    if any("/" in each or spring.base_of(each) != stem_of(each) for each in springs):
        return []
    apps = set(map(stem_of, springs))
    return [each for each in values if each.count("/") > 1 and each.split("/")[0] not in apps]


def _foreign(paths: list[str]) -> Iterator[str]:
    """The files whose names would get a wrong meaning in both layouts."""
    of_spring = {posixpath.dirname(each) for each in paths if spring.is_in_own_folder(each)}
    has_top = any("/" not in each and each.endswith(spring.SUFFIXES) for each in paths)
    for path in paths:
        folder, stem = posixpath.dirname(path), stem_of(path)
        if not folder:
            is_foreign = _FOREIGN.fullmatch(stem) or is_profile(stem.rpartition(".")[2])
        elif is_profile(stem) or stem in {"schema", "bootstrap"}:
            is_foreign = False
        elif is_profile(folder) or folder in CONFIG_FOLDERS or folder.endswith("_GROUP"):
            is_foreign = True
        elif folder in of_spring:
            is_foreign = path.endswith(spring.SUFFIXES) and not spring.is_in_own_folder(path)
        else:
            has_profile = is_profile(re.split(r"[-._]", stem)[-1])
            is_foreign = _FOREIGN.fullmatch(stem) or (has_profile and not has_top)
        if is_foreign:
            yield path
