"""Turns the files of a directory into a `Tree`."""

import posixpath
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from registry.appconfig.documents.parser import format_of
from registry.appconfig.files.file_parser import ParsedFile, Parser
from registry.appconfig.files.folder_layout import is_unlisted_ini
from registry.appconfig.files.layout_detection import ADVICE, Survey, survey
from registry.appconfig.files.manifest import Manifest, read_manifest
from registry.appconfig.files.manifest_patterns import without_ignored
from registry.appconfig.files.misnamed_files import like_manifest, validate_no_manifest
from registry.appconfig.files.paths import (
    Place,
    Role,
    is_hidden,
    is_project_file,
    is_server_file,
    scripts_beside,
    stem_of,
)
from registry.appconfig.files.profile_selection import (
    DEFAULT,
    MANIFEST,
    SPRING_SUFFIXES,
    Content,
    File,
    digest_of,
    validate_name,
)
from registry.appconfig.files.tree import (
    ANY,
    ENTRIES_PER_APPLICATION_MAX,
    UNRELEASED,
    Released,
    Tree,
    too_many_entries,
)
from registry.errors import InvalidInput
from registry.values.text.quote import first_few

APPLICATIONS_MAX: Final = 1000
#: The limit on the number of files and layers, both in a tree and summed over its applications. It
#: exists because they are decoded on the event loop.
ENTRIES_MAX: Final = 30_000
WARNINGS_MAX: Final = 200
_PATHS_SHOWN_MAX: Final = 10
_UNSELECTED: Final = "left out: the repository claims no name that selects it"

_NEVER_MISSED: Final = re.compile(r"/(\.git|\.ds_store|readme|licen[sc]e|changelog)", re.IGNORECASE)
_KEY_SUFFIXES: Final = (".jks", ".jceks", ".keystore", ".p12", ".pfx", ".pem", ".key")


class ParsedFiles(msgspec.Struct, frozen=True):
    tree: Tree
    documents: dict[str, bytes]  # digest -> encoded `Document`
    meanings: dict[str, str]  # path -> its description in the plan, such as "web: schema"
    warnings: list[str]


def wanted_paths(
    paths: list[str],
    manifest: bytes | None,
    only: Sequence[str] = (),
    released: Released = UNRELEASED,
) -> list[str]:
    """Return the paths that the applications in `only` (or all) need. Raises `InvalidInput`."""
    names = set(only)
    parsed = read_manifest(manifest)
    places = survey(paths, parsed, released).places
    may_import = any(each.dialect == "spring" for each in places)

    def is_wanted(place: Place) -> bool:
        if not (names and place.owners and names.isdisjoint(place.owners)):
            return True
        return may_import and place.path.endswith(SPRING_SUFFIXES)

    wanted = {each.path for each in places if is_wanted(each)} | {MANIFEST}.intersection(paths)
    return sorted(wanted.union(_like_manifest(paths, parsed)))


def _like_manifest(paths: list[str], manifest: Manifest) -> list[str]:
    if not (similar := like_manifest(paths)):
        return []
    return sorted(set(similar).intersection(without_ignored(paths, manifest.ignore)))


def build_tree(
    files: dict[str, bytes],
    paths: Sequence[str] = (),
    unreadable: Mapping[str, str] | None = None,
    *,
    released: Released = UNRELEASED,
    surveyed: Survey | None = None,
    cache: dict[Place, ParsedFile] | None = None,
) -> ParsedFiles:
    """Parse the files into a tree. `paths` may also list files that were not sent.

    Raises `InvalidInput` if the directory as a whole is invalid. A file that cannot be parsed
    raises nothing: the problem is recorded in its `File.error`. The same holds for the errors in
    `unreadable`, by path. Those files are empty in `files`.

    A caller that reads a directory again and again passes its survey, and a `cache` for `Parser`.
    """
    manifest = read_manifest(files.get(MANIFEST))
    found = surveyed or survey([*files, *paths], manifest, released)
    similar = _like_manifest(list({*files, *paths}), manifest)
    validate_no_manifest({path: files[path] for path in similar if path in files})
    if missing := found.paths - files.keys():
        raise InvalidInput(f"the content of {min(missing)} is missing: send it too")
    found.validate_layout(files)
    used = {path: files[path] for path in found.paths}
    parser = Parser(used, manifest, unreadable or {}, {} if cache is None else cache)
    for place in found.places:
        if place.role == "values" and not place.error:
            parser.read(place)
    is_spring = found.layout == "spring"
    places = [_checked(each, parser, is_spring) for each in found.places]
    tree = _tree(places, files, manifest, parser, is_spring, found.local)
    tree = replace(tree, stopped_names=_stopped_names(tree))
    meanings = _meanings(tree)
    unselected = [path for path, meaning in meanings.items() if meaning == _UNSELECTED]
    warnings = [*_left_out(found.left_out, unselected, places), *dict.fromkeys(parser.warnings)]
    warnings += _about_whole_files(places)
    if rest := warnings[WARNINGS_MAX:]:
        warnings[WARNINGS_MAX:] = [f"{len(rest)} more warnings are not shown"]
    documents = {it: parser.documents[it] for it in tree.parts if it in parser.documents}
    return ParsedFiles(tree, documents, meanings, warnings)


def _checked(place: Place, parser: Parser, is_spring: bool) -> Place:
    """Validate the application and profile names that a layout has derived for a file.

    An invalid profile name blocks only the release of its application. An invalid application name
    raises `InvalidInput`.
    """
    is_parsed = place.path in parser.parsed or place.path in parser.errors
    if is_spring and is_parsed and place.role == "whole":
        # This file is imported by another file. Do not also serve it unparsed to every application,
        # or a change to it would affect applications that do not import it.
        return replace(place, owners=(ANY,))
    advice = f"or add it to `ignore` in {MANIFEST}"
    try:
        for name in set(place.owners) - {ANY} if is_spring else place.owners:
            validate_name(name)
    except InvalidInput as error:
        raise InvalidInput(f"{place.path}: {error}, {advice}") from error
    if place.role == "schema" and place.profile:
        raise InvalidInput(f"{place.path}: a schema is for all profiles: remove its profile")
    if place.path in parser.unreadable and place.owners != (ANY,):
        place = replace(place, error=parser.unreadable[place.path])
    elif place.role != "values" and place.format != "whole":  # a rule may serve any bytes
        place = replace(place, error=parser.unparsed_error(place))
    try:
        validate_name(place.profile or DEFAULT)
    except InvalidInput as error:
        return replace(place, profile="", error=f"{place.path}: {error}, {advice}")
    return place


def _tree(
    places: list[Place],
    files: Mapping[str, bytes],
    manifest: Manifest,
    parser: Parser,
    is_spring: bool,
    local: frozenset[str],
) -> Tree:
    positions = defaultdict(list)
    roles: dict[str, Role] = {MANIFEST: "manifest"} if MANIFEST in files else {}
    for at, place in enumerate(places):
        roles.setdefault(place.path, place.role)
        for owner in place.owners or [""]:
            positions[owner].append(at)
    entries = (len(each) for each in (*positions.values(), *parser.parsed.values()))
    if sum(entries) > ENTRIES_MAX:
        raise _too_large()
    named = {name for rule in manifest.files for name in rule.apps} if is_spring else positions
    claims = {*(manifest.applications or ([ANY] if is_spring else [])), *named} - {""}
    rollout = manifest.rollout
    applications = {each for each in claims if not each.endswith(ANY)}.union(rollout.applications)
    tree = Tree(
        claims=tuple(sorted(claims)),
        applications=tuple(sorted(applications)),
        is_spring=is_spring,
        by_path={
            path: File(
                path=path,
                digest=digest_of(files[path]),
                size_bytes=len(files[path]),
                role=role,
                error=parser.errors.get(path, ""),
                is_local=path in local,
            )
            for path, role in sorted(roles.items())
        },
        parsed=dict(sorted(parser.parsed.items())),
        places=tuple(places),
        positions={name: tuple(each) for name, each in positions.items()},
        policies={
            name: (rollout.strategy_of(name), rollout.approval_of(name))
            for name in ("", *rollout.applications)
        },
        listed_profiles=tuple(sorted(set(manifest.profiles))),
    )
    _validate_claims(tree)
    return tree


def _too_large() -> InvalidInput:
    return InvalidInput(f"over {ENTRIES_MAX} files and layers: divide the repository")


def _validate_claims(tree: Tree) -> None:
    if not tree.places:
        advice = f"name a directory with files such as web/default.yaml or web.yml, or {ADVICE}"
        raise InvalidInput(f"no application found: {advice}")
    if not tree.claims:
        advice = f"write `applications: [NAME]` into {MANIFEST}"
        raise InvalidInput(f"{tree.places[0].path} names no application: {advice}")
    if len(tree.applications) > APPLICATIONS_MAX:
        raise InvalidInput(f"over {APPLICATIONS_MAX} applications: divide the repository")
    if tree.policies[""][1] and any(each.endswith(ANY) for each in tree.claims):
        raise InvalidInput(
            f"{MANIFEST}: `approval` can guard only applications that are named. List each "
            "of them under `applications:`, without *"
        )
    for name, (_, approval) in tree.policies.items():
        # Spring also serves `pay-prod.yml` to the names `pay-prod` and `*`, which nobody approves.
        if name and approval and tree.is_spring and tree.is_claimed(f"{name}-"):
            raise InvalidInput(
                f"{MANIFEST}: `approval` cannot guard {name}, because the repository also serves "
                f"its files under names such as {name}-prod. List each application under "
                "`applications:`, without *"
            )
        if name and not tree.is_claimed(name):
            raise InvalidInput(f"{MANIFEST}: rollout names {name!r}, which has no files")


def _stopped_names(tree: Tree) -> tuple[str, ...]:
    """Return the applications that have a broken file, or ("*",) if a shared file is broken.

    Also checks each application's size limits, so that `Tree.content_of` cannot raise later.
    """
    stopped = []
    total = 0
    applications = set(tree.applications)
    for name in sorted({"", *tree.positions, *applications}):
        try:
            content = tree.selectable(name)
            _validate_distinct(tree, name)
            if (entries := _entries(content)) > ENTRIES_PER_APPLICATION_MAX and name != ANY:
                raise too_many_entries()
        except InvalidInput as error:
            raise InvalidInput(f"{name or 'the shared files'}: {error}") from error
        if name in applications and (total := total + entries) > ENTRIES_MAX:
            raise _too_large()
        if content.errors and (not name or tree.is_claimed(name)):
            stopped.append(name)
    return (ANY,) if "" in stopped else tuple(stopped)


def _entries(content: Content) -> int:
    layers = sum(1 + len(each.needs) + len(each.unless) for each in content.layers)
    members = sum(1 + len(members) for _, members in content.groups)
    return len(content.files) + layers + members


def _validate_distinct(tree: Tree, name: str) -> None:
    """Reject two schemas for one application, and two files that a rule serves under one name."""
    seen: dict[object, str] = {}
    for each in (tree.places[at] for at in tree.positions.get(name, ())):
        if each.role == "values" or each.dialect == "spring":
            continue
        key = (each.name, each.profile, each.rank) if each.role == "whole" else each.role
        if seen.setdefault(key, each.path) != each.path:
            what = repr(each.name) if each.name else "the schema"
            raise InvalidInput(f"both {seen[key]} and {each.path} are {what}: keep one")


def _meanings(tree: Tree) -> dict[str, str]:
    found = defaultdict(list)
    for place in tree.places:
        if place.owners != (ANY,):
            found[place.path].append(_meaning(place, tree))
    for path, file in tree.by_path.items():
        if not found[path]:
            found[path].append("imported" if path in tree.parsed or file.error else _UNSELECTED)
    found[MANIFEST] = ["the manifest"]
    return {path: "; also ".join(found[path]) for path in tree.by_path}


def _meaning(place: Place, tree: Tree) -> str:
    whose = ", ".join(each for each in place.owners if each != ANY) or "each application here"
    if place.profile:
        whose += f", profile {place.profile}"
    if is_unlisted_ini(place):
        advice = f"list {stem_of(place.path)} under `profiles` in {MANIFEST}"
        return f"{whose}: served whole as {place.name}; to merge it as a profile, {advice}"
    if place.role != "values":
        return f"{whose}: " + (f"served whole as {place.name}" if place.name else "schema")
    parts = tree.parsed.get(place.path, ())
    conditions = dict.fromkeys(each for part in parts for each in part.conditions)
    chosen = ", ".join(filter(None, map(str, conditions)))[:500]
    dialect = f" ({place.dialect})" if place.dialect else ""
    return f"{whose}: {place.format}{dialect}" + (f", with parts for {chosen}" if chosen else "")


def _about_whole_files(places: list[Place]) -> Iterator[str]:
    """Warn about settings files and key files that Spring's layout would serve unparsed."""
    whole = [each for each in places if each.role == "whole" and each.dialect == "spring"]
    paths = sorted({each.path for each in whole if each.owners != (ANY,)})
    if unread := [each for each in paths if each.endswith(SPRING_SUFFIXES)]:
        yield (
            f"no application gets the values of {first_few(unread, _PATHS_SHOWN_MAX)}. "
            f"If Spring's server has `search-paths`, write them as `search_paths` into {MANIFEST}"
        )
    for path in paths:
        if path.lower().endswith(_KEY_SUFFIXES):
            yield f"each application here can read {path}: make it a secret, or ignore it"


def _left_out(paths: list[str], unselected: list[str], places: list[Place]) -> Iterator[str]:
    """Warn about files that look like configuration but are not part of the release.

    Files in the same folder as a released file are listed first.
    """
    folders = {posixpath.dirname(each.path) for each in places}
    owners = {name for each in places for name in each.owners}
    scripts = set(scripts_beside(paths, (it.path for it in places if not it.dialect)))
    paths = [each for each in paths if each in scripts or _looks_like_configuration(each, owners)]
    paths.sort(key=lambda each: posixpath.dirname(each) not in folders)
    if paths := unselected + paths:
        names = first_few([repr(each[:255])[1:-1] for each in paths], _PATHS_SHOWN_MAX)
        keys = "`applications`, `files`, `search_paths` and `ignore`"
        yield f"left out: {names}. See {keys} for {MANIFEST}"


def _looks_like_configuration(path: str, owners: set[str]) -> bool:
    if posixpath.dirname(path) in owners:
        return not (is_project_file(path) or _NEVER_MISSED.search(path))
    format = format_of(path)
    # Hidden files that often hold configuration.
    is_usual = format == "env" or "/.secrets." in f"/{path}"
    is_known = format is not None or is_server_file(path)
    return is_usual or (is_known and not (is_hidden(path) or is_project_file(path)))
