"""Decides which file a reader gets when it asks for one by name. All routes read through this.

Only whole files are served by name. `revisions/comparison.py` compares other
files by their merged values, so an edit that keeps those would reach all instances without a
rollout or an approval.
"""

import json
import posixpath
import re
from collections.abc import Sequence
from typing import Final

from registry.appconfig.documents.values import COST_OF_WHOLE
from registry.appconfig.files.profile_selection import DEFAULT, MANIFEST, Content, File, names_for
from registry.appconfig.revisions.profile_refusals import profiles_in

_PLAIN_YAML: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_./@-]*")


def find_named(content: Content, app: str, profiles: Sequence[str], name: str) -> File | None:
    """Return the whole file of this name, or else the parsed file with this path, or None."""
    if whole := content.find_file(name, profiles):
        return whole
    parsed = [it for it in content.files if not it.name and it.path in (name, f"{app}/{name}")]
    selected = content.selected_paths(profiles) if parsed else ()
    return max(parsed, key=lambda each: each.path in selected, default=None)


def variant_profiles(content: Content, file: File) -> set[str]:
    """Return the profiles for which a whole file would stand in for another, by its name alone."""
    if file.profile or not (profiles := set(profiles_in(file.name))):
        return set()
    others = {each.name for each in content.files} - {file.name}
    return {each for each in profiles if others & names_for(file.name, [each])}


def file_refusal(content: Content, file: File, app: str, profiles: Sequence[str], name: str) -> str:
    """Say why a file that `find_named` has found is not served, and what to do; "" if it is."""
    if file.error and not file.size_bytes:  # it could not be read, such as a broken link
        return file.error
    if file.name:
        return ""
    what = f"the settings of the profile {file.profile}" if file.profile else "a file of settings"
    is_selected = file.path in content.selected_paths(profiles)
    rule = _rule(file.path, app, name, file.profile if is_selected else "")
    if content.is_springs(file.path):
        example = f"/{app}-{','.join(profiles) or DEFAULT}.yml"
        rule = f"Spring's clients get them from /APP-PROFILES.yml, here {example}. {rule}"
    return (
        f"{file.path} is taken for {'a schema' if file.role == 'schema' else what}, and only whole "
        f"files are served by name. To write the merged settings to a file, use -out=FORMAT=PATH, "
        f"such as -out=env=.env. {rule}"
    )


def missing_text(content: Content, app: str, name: str) -> str:
    """Say that there is no such file. It must not tell whether another application has the file."""
    text = f"{app} has no file {name!r}: see `registry release plan`"
    if not content.is_springs(name):
        return text
    return (
        f"{text}. If the repository has it, Spring's layout takes it for the settings of another "
        f"application. {_rule(name, app, name)}"
    )


def _rule(path: str, app: str, name: str, profile: str = "") -> str:
    """Return the advice that ends with the manifest's line for a whole file."""
    rule = {
        "path": path,
        "app": "" if path.startswith("_shared/") else app,
        "profile": profile,  # without it, the readers of other profiles could fetch the file
        "format": "whole",
        "name": "" if name == posixpath.basename(path) else name,
    }
    line = ", ".join(f"{key}: {_as_yaml(value)}" for key, value in rule.items() if value)
    return (
        f"{COST_OF_WHOLE}. To make it a whole file, add this line under `files:` in {MANIFEST}: "
        f"- {{{line}}}"
    )


def _as_yaml(text: str) -> str:
    return text if _PLAIN_YAML.fullmatch(text) else json.dumps(text, ensure_ascii=False)
