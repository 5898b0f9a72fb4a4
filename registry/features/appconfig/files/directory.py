"""Turns the files of a directory into the `Content` of each application."""

from __future__ import annotations

import itertools
import posixpath
import re
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from registry.errors import InvalidInput
from registry.features.appconfig.documents.parsing import format_of
from registry.features.appconfig.files import spring
from registry.features.appconfig.files.activation import ALWAYS, Condition, joined_groups
from registry.features.appconfig.files.content import (
    DEFAULT,
    MANIFEST,
    SHARED,
    Content,
    File,
    digest_of,
    is_name,
    validate_name,
)
from registry.features.appconfig.files.layers import Parser, Part, layers_of
from registry.features.appconfig.files.layouts import ADVICE, survey
from registry.features.appconfig.files.manifest import Manifest, read_manifest
from registry.features.appconfig.files.paths import (
    Place,
    is_hidden,
    is_project_file,
    is_server_file,
)
from registry.values.quote import first_few

# Servers decode contents and select layers on the event loop. An entry is a file, a layer, or a
# profile in a condition, a group or the manifest. A common file counts for each application.
APPLICATIONS_MAX: Final = 1000
ENTRIES_PER_OWNER_MAX: Final = 1000
ENTRIES_MAX: Final = 30_000
WARNINGS_MAX: Final = 200
_LEFT_OUT_SHOWN_MAX: Final = 10

_NEVER_MISSED: Final = re.compile(r"/(\.git|\.ds_store|readme|licen[sc]e|changelog)", re.IGNORECASE)


class Directory(msgspec.Struct, frozen=True):
    contents: dict[str, Content]  # by owner
    documents: dict[str, bytes]  # encoded, by digest
    meanings: dict[str, str]  # how each file was understood, by path
    warnings: list[str]
    places: list[Place]

    @property
    def shared(self) -> set[str]:
        """The files that are for several applications, or for each."""
        return {each.path for each in self.places if len(each.owners) != 1}


class Known(msgspec.Struct, frozen=True):
    """What a whole directory has told, for reading the files of one application without it."""

    applications: tuple[str, ...]
    content: Content

    @property
    def layout(self) -> str:
        return "spring" if self.content.prefers_first_file else "folders"

    def added_to(self, manifest: Manifest) -> Manifest:
        apps = {*manifest.applications, *manifest.rollout.applications, *self.applications}
        profiles = {*manifest.profiles, *(each.profile for each in self.content.files)} - {""}
        return msgspec.structs.replace(
            manifest, applications=tuple(sorted(apps)), profiles=tuple(sorted(profiles))
        )


def wanted_paths(paths: list[str], manifest: bytes | None) -> list[str]:
    """The files that `read_directory` needs. Raises `InvalidInput`."""
    return sorted(survey(paths, read_manifest(manifest)).paths | {MANIFEST}.intersection(paths))


def read_directory(
    files: dict[str, bytes], paths: Sequence[str] = (), known: Known | None = None
) -> Directory:
    """`paths` may add the names of the files that are not wanted. Raises `InvalidInput`."""
    manifest = read_manifest(files.get(MANIFEST))
    parser = Parser(files, manifest.encoding)
    naming = known.added_to(manifest) if known else manifest
    found = survey([*files, *paths], naming, known.layout if known else "")
    if missing := found.paths - files.keys():
        raise InvalidInput(f"the content of {min(missing)} is missing: send it too")
    places = spring.places(found.of_spring, naming, parser) + found.places
    if MANIFEST in files:
        places.append(Place(path=MANIFEST, role="manifest"))
    stored = {each: _file(each, files[each.path]) for each in places}
    meanings = _meanings(places, parser)
    contents, entries = {}, 0
    for owner, own in _by_owner(places, _owners(places, naming, parser)):
        try:
            contents[owner] = _content(owner, own, stored, manifest, parser)
        except InvalidInput as error:
            raise InvalidInput(f"{owner}: {error}") from error
        if (entries := entries + _entries(contents[owner])) > ENTRIES_MAX:
            raise InvalidInput(f"over {ENTRIES_MAX} files and layers: release fewer applications")
    used = {layer.digest for each in contents.values() for layer in each.layers}
    parser.warnings.extend(_unresolved(places, files, manifest))
    warnings = [*_left_out(found.left_out, places), *dict.fromkeys(parser.warnings)]
    if rest := warnings[WARNINGS_MAX:]:
        warnings[WARNINGS_MAX:] = [f"{len(rest)} more warnings are not shown"]
    documents = {digest: data for digest, data in parser.documents.items() if digest in used}
    return Directory(contents, documents, meanings, warnings, places)


def _file(place: Place, data: bytes) -> File:
    try:
        for name in (*place.owners, *place.needs, place.profile or DEFAULT):
            validate_name(name)
    except InvalidInput as error:
        raise InvalidInput(f"{place.path}: {error}, or add it to `ignore` in {MANIFEST}") from error
    if place.role == "schema" and place.profile:
        raise InvalidInput(f"{place.path}: a schema is for all profiles: remove its profile")
    return File(
        path=place.path,
        digest=digest_of(data),
        size_bytes=len(data),
        role=place.role,
        name=place.name,
        profile="" if place.profile == DEFAULT else place.profile,
    )


def _owners(places: list[Place], manifest: Manifest, parser: Parser) -> list[str]:
    owners = {*manifest.applications, *(name for each in places for name in each.owners)}
    common = [each for each in places if not each.owners and each.role != "manifest"]
    if common and owners <= {SHARED}:
        parts = (part for each in common if each.role == "values" for part in parser.parts(each))
        names = {each.application for each in parts if is_name(each.application)}
        if len(names) != 1:
            advice = f"write `applications: [NAME]` into {MANIFEST}"
            raise InvalidInput(f"{common[0].path} names no application: {advice}")
        owners |= names
    if not owners:
        advice = f"name a directory with files such as web/default.yaml or web.yml, or {ADVICE}"
        raise InvalidInput(f"no application found: {advice}")
    if len(owners) > APPLICATIONS_MAX:
        raise InvalidInput(f"over {APPLICATIONS_MAX} applications: release fewer at once")
    if unknown := manifest.rollout.applications.keys() - owners:
        raise InvalidInput(f"{MANIFEST}: rollout names {min(unknown)!r}, which has no files")
    return sorted(owners)


def _by_owner(places: list[Place], owners: list[str]) -> Iterator[tuple[str, list[Place]]]:
    positions: dict[str, list[int]] = {each: [] for each in ("", *owners)}
    for at, place in enumerate(places):
        for owner in owners if place.role == "manifest" else place.owners or [""]:
            positions[owner].append(at)
    for owner in owners:
        common = [] if owner == SHARED else positions[""]
        yield owner, [places[at] for at in sorted(common + positions[owner])]


def _content(
    owner: str, places: list[Place], stored: dict[Place, File], manifest: Manifest, parser: Parser
) -> Content:
    _validate_distinct(places)
    values = sorted((each for each in places if each.role == "values"), key=lambda each: each.rank)
    parts = [(place, part) for place in values for part in parser.parts(place)]
    groups = joined_groups(part.groups for place, part in parts if _is_always(place, part))
    layers = (each for place, part in parts for each in layers_of(place, part, groups))
    content = Content(
        files=tuple(stored[each] for each in places),
        layers=tuple(itertools.islice(layers, ENTRIES_PER_OWNER_MAX + 1)),
        has_references=manifest.references,
        terms=manifest.rollout.terms_of(owner),
        approval=manifest.rollout.approval_of(owner),
        needs_known_profiles=manifest.known_profiles_only,
        prefers_first_file=any(each.dialect == "spring" for each in places),
        declared_profiles=manifest.profiles if manifest.known_profiles_only else (),
        groups=tuple(groups.items()),
    )
    if _entries(content) > ENTRIES_PER_OWNER_MAX:
        raise InvalidInput(f"over {ENTRIES_PER_OWNER_MAX} files and layers: use fewer profiles")
    return content


def _is_always(place: Place, part: Part) -> bool:
    return not place.profile and part.conditions == ALWAYS


def _entries(content: Content) -> int:
    layers = sum(1 + len(each.needs) + len(each.unless) for each in content.layers)
    members = sum(1 + len(members) for _, members in content.groups)
    return len(content.files) + layers + members + len(content.declared_profiles)


def _validate_distinct(places: list[Place]) -> None:
    """There is one schema, and a whole file hides only one of a lower rank."""
    seen: dict[object, str] = {}
    for each in places:
        key = (each.name, each.profile, each.rank) if each.role == "whole" else each.role
        if each.role != "values" and seen.setdefault(key, each.path) != each.path:
            what = repr(each.name) if each.name else "the schema"
            raise InvalidInput(f"both {seen[key]} and {each.path} are {what}: keep one")


def _meanings(places: list[Place], parser: Parser) -> dict[str, str]:
    by_path = itertools.groupby(sorted(places, key=lambda it: it.path), lambda it: it.path)
    return {path: "; also ".join(_meaning(it, parser) for it in same) for path, same in by_path}


def _meaning(place: Place, parser: Parser) -> str:
    if place.role == "manifest":
        return "the manifest"
    whose = ", ".join(place.owners) or "each application here"
    if place.profile:
        whose += f", profile {place.profile}"
    if place.role != "values":
        return f"{whose}: " + (f"served whole as {place.name}" if place.name else "schema")
    conditions = dict.fromkeys(each for part in parser.parts(place) for each in part.conditions)
    chosen = ", ".join(filter(None, map(_expression, conditions)))[:500]
    dialect = f" ({place.dialect})" if place.dialect else ""
    return f"{whose}: {place.format}{dialect}" + (f", with parts for {chosen}" if chosen else "")


def _expression(condition: Condition) -> str:
    return " & ".join([*condition.needs, *(f"!{each}" for each in condition.unless)])


def _unresolved(places: list[Place], files: dict[str, bytes], manifest: Manifest) -> Iterator[str]:
    """Warn of placeholders that the usual tool for a file would fill in."""
    for place in (each for each in places if b"${" in files[each.path]):
        if place.role == "whole" and place.dialect == "spring":
            yield f"{place.path} keeps its ${{…}}, unlike with Spring's server: fill them in"
        elif place.role == "values" and place.format == "env" and not manifest.references:
            yield f"{place.path} keeps its ${{…}}, unlike with dotenv: fill them in"


def _left_out(paths: list[str], places: list[Place]) -> Iterator[str]:
    """Warn of the files that look like configuration, first of those beside released ones."""
    folders = {posixpath.dirname(each.path) for each in places}
    owners = {name for each in places for name in each.owners}
    paths = [each for each in paths if _looks_like_configuration(each, owners)]
    paths.sort(key=lambda each: posixpath.dirname(each) not in folders)
    if paths:
        names = first_few([each[:255] for each in paths], _LEFT_OUT_SHOWN_MAX)
        yield f"left out: {names}. See `files`, `search_paths` and `ignore` for {MANIFEST}"


def _looks_like_configuration(path: str, owners: set[str]) -> bool:
    if posixpath.dirname(path) in owners:
        return not (is_project_file(path) or _NEVER_MISSED.search(path))
    format = format_of(path)
    is_usual = format == "env" or "/.secrets." in f"/{path}"  # although they are hidden
    is_known = format is not None or is_server_file(path)
    return is_usual or (is_known and not (is_hidden(path) or is_project_file(path)))
