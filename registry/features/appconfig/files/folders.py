"""Our layout: one folder for each application, and `_shared` for all.

APP/default.yaml    the values for every profile
APP/PROFILE.yaml    the values for one profile
APP/schema.json     a JSON Schema for the merged configuration
APP/nginx.conf      any other file is served whole
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from registry.errors import InvalidInput
from registry.features.appconfig.documents.parsing import format_of
from registry.features.appconfig.files.content import DEFAULT, MANIFEST, SHARED
from registry.features.appconfig.files.manifest import Manifest
from registry.features.appconfig.files.paths import (
    Place,
    is_profile,
    is_project_file,
    stem_of,
    whole_file,
)


def is_typical(path: str) -> bool:
    """Whether only this layout has such a file."""
    is_ours = stem_of(path) == DEFAULT or path.startswith(f"{SHARED}/")
    return is_ours and path.count("/") == 1 and format_of(path) is not None


def places(paths: Iterable[str], manifest: Manifest) -> Iterator[Place]:
    folders = defaultdict(list)
    for path in paths:
        owner, _, name = path.partition("/")
        if name:
            folders[owner].append(name)
    for owner, names in folders.items():
        if any("/" not in each and not _is_code(each) for each in names):
            yield from _folder(owner, names, manifest)


def _is_code(name: str) -> bool:
    return is_project_file(name) and stem_of(name) != "compose"  # that is a usual profile, too


def _folder(owner: str, names: list[str], manifest: Manifest) -> Iterator[Place]:
    by_stem: dict[str, str] = {}
    others = []
    for name in names:
        path, stem, format = f"{owner}/{name}", stem_of(name), format_of(name)
        is_foreign = format == "ini" and not is_profile(stem, manifest.profiles)  # php.ini
        if "/" in name or format is None or is_foreign:
            others.append(name)
        elif by_stem.setdefault(stem, path) != path:
            advice = f"keep one, or write `ignore: [{path}]` into {MANIFEST}"
            raise InvalidInput(f"{by_stem[stem]} and {path} have the same name: {advice}")
        elif stem == "schema":
            yield Place(path=path, owners=(owner,), role="schema")
        else:
            profile = "" if stem == DEFAULT else stem
            yield Place(path=path, owners=(owner,), profile=profile, format=format)
    known = {*by_stem, *manifest.profiles} - {"schema"}
    yield from (whole_file(f"{owner}/{name}", name, (owner,), known) for name in others)
