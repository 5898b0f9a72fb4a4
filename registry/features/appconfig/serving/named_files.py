"""Decides which file a reader gets when it asks for one by name. All routes read through this.

A reader gets only files whose change counts for it, or a typo in the file would reach all instances
without a rollout or an approval. `releases/comparing.py` counts whole files, and merged values.
"""

from __future__ import annotations

import json
import posixpath
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from registry.features.appconfig.files.content import MANIFEST, Content, File

_PLAIN_YAML: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_./@-]*")


class NamedFile(NamedTuple):
    file: File
    #: Why a change of the file would not count for the reader, and what to do; "" if it counts.
    objection: str = ""


def find_named(content: Content, app: str, profiles: Sequence[str], name: str) -> NamedFile | None:
    """Return the whole file of this name, or else the parsed file with this path, or None."""
    if whole := content.find_file(name, profiles):
        return NamedFile(whole)
    parsed = [it for it in content.files if not it.name and it.path in (name, f"{app}/{name}")]
    if not parsed:
        return None
    uncounted = content.uncounted_paths(profiles)
    if selected := [each for each in parsed if each.path not in uncounted]:
        return NamedFile(selected[0])
    return NamedFile(parsed[0], _objection(parsed[0], app, name))


def _objection(file: File, app: str, name: str) -> str:
    what = "a file of settings that your profiles do not select"
    if file.role == "schema":
        what = "a schema"
    elif file.profile:
        what = f"the settings of the profile {file.profile}, which you have not selected"
    rule = {"path": file.path, "app": app, "format": "whole"}
    if file.path.startswith("_shared/"):
        del rule["app"]
    if name != posixpath.basename(file.path):
        rule["name"] = name
    line = ", ".join(f"{key}: {_as_yaml(value)}" for key, value in rule.items())
    return (
        f"{file.path} is taken for {what}, so a change of it would reach you without a rollout or "
        f"an approval. To serve it as a whole file instead, add this line under `files:` in "
        f"{MANIFEST}: - {{{line}}}"
    )


def _as_yaml(text: str) -> str:
    return text if _PLAIN_YAML.fullmatch(text) else json.dumps(text, ensure_ascii=False)
