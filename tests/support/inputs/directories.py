"""Reads a directory of configuration files as a release does, but without an agent."""

import json
from collections.abc import Mapping
from typing import Any

import msgspec

from registry.appconfig.documents.configuration import merge
from registry.appconfig.documents.sources import Source, Style
from registry.appconfig.documents.writer import write
from registry.appconfig.files.profile_selection import MANIFEST
from registry.appconfig.files.tree import Tree
from registry.appconfig.files.tree_builder import (
    ParsedFiles,
    build_tree,
    wanted_paths,
)


def empty(paths: str) -> dict[str, str]:
    """Files without values. Spaces separate the paths."""
    return {each: "{}" if each.endswith(".json") else "" for each in paths.split()}


def read(texts: Mapping[str, str], manifest: str = "") -> ParsedFiles:
    """Also asserts that an export means the same, and that the tree can be stored."""
    files = {path: text.encode() for path, text in texts.items()}
    if manifest:
        files[MANIFEST] = manifest.encode()
    wanted = {path: files[path] for path in wanted_paths([*files], files.get(MANIFEST))}
    found = build_tree(wanted, [*files])
    assert build_tree(wanted).tree == found.tree
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(found.tree), type=Tree) == found.tree
    return found


def outline(directory: ParsedFiles) -> str:
    """The applications with their profiles, such as "api web:dev:prod"."""
    tree = directory.tree
    return " ".join(":".join([it, *tree.content_of(it).profiles]) for it in tree.applications)


def order(directory: ParsedFiles, app: str, *profiles: str) -> list[str]:
    return [each.path for each in directory.tree.content_of(app).select(profiles)]


def values(directory: ParsedFiles, app: str, *profiles: str) -> Any:
    layers = directory.tree.content_of(app).select(profiles)
    sources = [Source(origin=it.path, document=directory.documents[it.digest]) for it in layers]
    return json.loads(write(merge(sources), Style()))


def served(directory: ParsedFiles, app: str, name: str, *profiles: str) -> str | None:
    """The path of the file that is served whole."""
    file = directory.tree.content_of(app).find_file(name, profiles)
    return file.path if file else None
