"""Recognizes files whose names are close to a name that has a meaning."""

import posixpath
import re
from collections.abc import Iterable, Mapping
from typing import Final

from registry.appconfig.documents.parser import format_of
from registry.appconfig.files.folder_layout import SHARED
from registry.appconfig.files.manifest import Manifest
from registry.appconfig.files.profile_selection import DEFAULT, MANIFEST
from registry.appconfig.files.spring_layout import COMMON
from registry.appconfig.files.typos import is_parameter_typo
from registry.errors import InvalidInput
from registry.values.text.file_text import file_text

_SUFFIXES: Final = (".yaml", ".json", ".toml", ".properties")
_LIKE_MANIFEST: Final = re.compile(r"[._]?registry(\.(ya?ml|json))+(\.txt)?", re.IGNORECASE)
_TOP_KEY: Final = re.compile(r"""(?m)^[{"']*+([\w.-]++)["']?:""")


def meant_path(path: str, manifest: Manifest, *, has_folders: bool) -> str:
    """Return the path without the slips in its name, such as the `.txt` that Notepad adds.

    `has_folders` means that the directory looks like the folder layout. Elsewhere, `defaults.yml`
    is an ordinary name.
    """
    folder, name = posixpath.split(path.rstrip())
    inner, last = posixpath.splitext(name)
    if (format := format_of(inner)) and (last.lower() == ".txt" or format == format_of(last)):
        name = inner
    stem, suffix = posixpath.splitext(name)
    is_in_folder = bool(folder) and "/" not in folder
    if stem not in (*manifest.profiles, *manifest.applications):
        if is_in_folder and stem.lower() in (DEFAULT, "schema"):
            stem = stem.lower()
        elif is_in_folder and has_folders and (near := _near_name(stem)):
            stem = near
        elif stem.lower().partition("-")[0] == COMMON:
            stem = COMMON + stem[len(COMMON) :]
    if stem in (DEFAULT, "schema", COMMON) and not format_of(name):
        suffix = next((each for each in _SUFFIXES if is_parameter_typo(suffix, each)), suffix)
    if not format_of(stem + suffix):
        return path
    return posixpath.join(SHARED if folder.lower() == SHARED else folder, stem + suffix.lower())


def _near_name(stem: str) -> str:
    return next((each for each in (DEFAULT, "schema") if is_parameter_typo(stem, each)), "")


def like_manifest(paths: Iterable[str]) -> list[str]:
    """Return the files whose names are close to the manifest's."""
    return [each for each in paths if each != MANIFEST and _LIKE_MANIFEST.fullmatch(each)]


def validate_no_manifest(files: Mapping[str, bytes]) -> None:
    """Raise `InvalidInput` if at least half of the top-level keys of a file are a manifest's.

    The name alone proves nothing: `registry.yml` may be for an application of that name.
    """
    for path, data in files.items():
        keys = _TOP_KEY.findall(file_text(data, errors="replace"))
        if keys and 2 * sum(each in Manifest.__struct_fields__ for each in keys) >= len(keys):
            raise InvalidInput(f"{path} looks like a manifest: rename it to {MANIFEST}")
