"""Proposes a manifest, from the names that well-known tools give to their files.

This may guess, because a person reads the result, and a plan shows what it means.
"""

from __future__ import annotations

import contextlib
import json
import posixpath
import re
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from registry.errors import InvalidInput
from registry.features.appconfig.documents.parsing import format_of, parse
from registry.features.appconfig.files import spring
from registry.features.appconfig.files.content import DEFAULT, MANIFEST, is_name
from registry.features.appconfig.files.layers import Parser
from registry.features.appconfig.files.layouts import CONFIG_FOLDERS, recognize
from registry.features.appconfig.files.manifest import Manifest, Rule
from registry.features.appconfig.files.paths import (
    is_documentation,
    is_hidden,
    is_profile,
    is_project_file,
    is_server_file,
    stem_of,
)
from registry.features.appconfig.files.patterns import compiled

#: Folders of tests, dependencies and build results, and those that a pattern cannot name.
_SKIPPED: Final = re.compile(
    r"(^|/)(\.[^/]*|node_modules|vendor|target|obj|bin|dist|src/test|tests|testdata|templates"
    r"|ci|hack|crds|locales|i18n)/|[{}*:\\]"
)
#: Not all files with values: a repository may have megabytes of data.
_TELLING: Final = re.compile(
    r"(.*/)?(settings|config)\.[^/]*"
    r"|([^/]*/|.*(conf|nacos|_GROUP).*/)?[^./][^/]*\.(ya?ml|properties)"
)
#: Samples, and files for the secrets of one machine.
_UNRELEASED: Final = re.compile(
    r".*[-._](example|sample|template|dist|schema)(\..*)?|\.env.*\.local(\..*)?|\.secrets\..*"
    r"|custom-environment-variables\..*"
)
#: These folders do not name an application.
_GENERIC: Final = {
    *CONFIG_FOLDERS,
    "",
    "src",
    "main",
    "resources",
    "wwwroot",
    "env",
    "environments",
}
#: Where a project states its name.
_TITLES: Final = {
    "Chart.yaml": rb"(?m)^name: *[\"']?([\w.-]+)",
    "package.json": rb'"name": *"(?:@[\w.-]+/)?([\w.-]+)"',
    "go.mod": rb"(?m)^module +(?:\S*?/)??([\w.-]+)(?:/v\d+)?\s*$",
    "pyproject.toml": rb'(?m)^name *= *"([\w.-]+)"',
}
_SUFFIXES: Final = ("toml", "yaml", "yml", "ini", "json", "properties", "env")


@dataclass(slots=True)
class _Folder:
    path: str
    names: list[str]
    files: Mapping[str, bytes]  # of the whole directory

    def rules(self, *patterns: str, dialect: str = "") -> list[Rule]:
        """A rule for each pattern that matches a file. `EXT` stands for each suffix."""
        full = dict.fromkeys(each.replace("EXT", it) for each in patterns for it in _SUFFIXES)
        found = (each for each in full if any(map(compiled(each).fullmatch, self.names)))
        return [Rule(path=each, dialect=dialect) for each in found]

    def has_sections(self, name: str) -> bool:
        data = self.files.get(posixpath.join(self.path, name), b"")
        with contextlib.suppress(InvalidInput):
            document = parse(data, format_of(name) or "yaml", "yaml-1.1")[0]
            keys = document.tree.keys() - {"dynaconf_merge"}
            usual = {each.lower() for each in keys if is_profile(each)}
            is_plausible = DEFAULT in usual or 2 * len(usual) >= len(keys) > 0
            return is_plausible and keys == document.sections().keys()
        return False


def is_telling(path: str) -> bool:
    """Whether `propose_manifest` learns from the content of this file."""
    return path in _TITLES or (_has_values(path) and _TELLING.fullmatch(path) is not None)


def _has_values(path: str) -> bool:
    return format_of(path) is not None and not (is_project_file(path) or _SKIPPED.search(path))


def propose_manifest(paths: list[str], files: dict[str, bytes]) -> str:
    """`files` has some of the telling ones. Raises `InvalidInput` if it finds no configuration."""
    paths = sorted(each for each in paths if each != MANIFEST and not is_documentation(each))
    visible = [each for each in paths if not is_hidden(each)]
    folders, layout = _folders(paths, files), ""
    with contextlib.suppress(InvalidInput):
        layout = recognize(visible)
    rules = {each.path: found for each in folders if (found := _rules(each))}
    if layout == "spring":
        lines = _spring(visible, files, ())
    elif layout and _has_our_folders(visible, bool(rules)):
        lines = ["layout: folders"]
    elif search_paths := _search_paths(folders, rules):
        lines = _spring(visible, files, search_paths)
    elif rules := rules or _last_resort(folders) or _of_one_server(visible):
        lines = _with_rules(rules, paths, files)
    else:
        raise InvalidInput(f"no configuration found: write {MANIFEST} by hand")
    return "\n".join(["# `registry release plan` shows what this makes of each file.", *lines, ""])


def _folders(paths: list[str], files: Mapping[str, bytes]) -> list[_Folder]:
    # What lies below a chart is a part of it.
    charts = [posixpath.dirname(each) for each in paths if f"/{each}".endswith("/Chart.yaml")]
    below_charts = tuple(
        posixpath.join(each, it) for each in charts for it in ("charts/", "examples/")
    )
    found = defaultdict(list)
    for path in paths:
        folder, name = posixpath.split(path)
        if _has_values(path) and not (path.startswith(below_charts) or _UNRELEASED.fullmatch(name)):
            found[folder].append(name)
    return [_Folder(path, names, files) for path, names in found.items()]


def _has_our_folders(paths: list[str], needs_proof: bool) -> bool:
    near = [it for it in paths if it.count("/") == 1 and it.split("/")[0] not in CONFIG_FOLDERS]
    return any(_has_values(it) if needs_proof else not is_project_file(it) for it in near)


def _is_stage(folder: str) -> bool:
    """Whether a folder with this name has the files of one profile."""
    return is_profile(folder) and folder not in {"docker", "k8s", "kubernetes"}


# Rules


def _rules(folder: _Folder) -> list[Rule]:
    """The rules of the first tool whose files the folder has. Their paths are relative to it."""
    return (
        folder.rules("appsettings.json", "appsettings.{profile}.json", dialect="dotnet")
        or folder.rules(*_variants("values"), dialect="helm")
        or _dynaconf(folder)
        or _with_sections(folder)
        or folder.rules("application.EXT", "application-{profile}.EXT", dialect="spring")
        or _named_after_profiles(folder)
        or folder.rules(*_variants("config"))
        or folder.rules(".env", "app.env", ".env.{profile}")
    )


def _variants(stem: str) -> list[str]:
    return [f"{stem}.EXT", *(f"{stem}{each}{{profile}}.EXT" for each in "-._")]


def _dynaconf(folder: _Folder) -> list[Rule]:
    found = folder.rules("settings.EXT", "settings.local.EXT", dialect="dynaconf")
    if any(folder.has_sections(each.path) for each in found):
        return [msgspec.structs.replace(each, sections=True) for each in found]
    return folder.rules(*_variants("settings"))


def _with_sections(folder: _Folder) -> list[Rule]:
    """Rails has several such files. Their names overlap, so each is an application."""
    found = [each for each in folder.names if folder.has_sections(each)]
    if all(each.endswith(".yml") for each in found) and folder.path.endswith("config"):
        return [Rule(path=it, app=stem_of(it), dialect="rails", sections=True) for it in found]
    return [Rule(path=each, sections=True) for each in found]


def _named_after_profiles(folder: _Folder) -> list[Rule]:
    stems = set(map(stem_of, folder.names))
    if not any(map(is_profile, stems)):
        return []
    bases = (f"{each}.EXT" for each in (DEFAULT, "base", "common", "config"))
    on_top = ["local.EXT", "local-{profile}.EXT"] if DEFAULT in stems else []  # as in node-config
    return folder.rules(*bases, "{profile}.EXT", *on_top)


def _last_resort(folders: list[_Folder]) -> dict[str, list[Rule]]:
    """Each file in a folder for configuration, or else in the root, is an application."""
    chosen = [it for it in folders if posixpath.basename(it.path) in CONFIG_FOLDERS]
    chosen = chosen or [it for it in folders if _is_stage(posixpath.basename(it.path))]
    found = {}
    for folder in chosen or [each for each in folders if not each.path]:
        stems = sorted(
            {re.sub(r"[-._](\w+)$", _unless_profile, stem_of(it)) for it in folder.names}
        )
        found[folder.path] = [
            msgspec.structs.replace(rule, app=stem)
            for stem in filter(is_name, stems)
            for rule in folder.rules(*_variants(stem))
        ]
    return {path: rules for path, rules in found.items() if rules}


def _of_one_server(paths: list[str]) -> dict[str, list[Rule]]:
    """A tree such as /etc/nginx. Its files include each other, so each is served by its path."""
    paths = [it for it in paths if not (is_project_file(it) or _SKIPPED.search(it))]
    main = next((each for each in paths if "/" not in each and is_server_file(each)), None)
    if main is None:
        return {}
    servers = (posixpath.splitext(each)[1] for each in paths if is_server_file(each))
    suffixes = tuple(sorted(set(filter(None, servers))))
    patterns = [f"**/*{each}" for each in suffixes]
    patterns += (each for each in paths if "/" not in each and not each.endswith(suffixes))
    return {"": [Rule(path=each, app=stem_of(main), format="whole") for each in patterns]}


def _unless_profile(match: re.Match[str]) -> str:
    return "" if is_profile(match[1]) else match[0]


def _with_rules(
    by_folder: dict[str, list[Rule]], paths: list[str], files: Mapping[str, bytes]
) -> list[str]:
    apps = _application_names(list(by_folder), files)
    rules = [_placed(it, path, apps[path]) for path, each in by_folder.items() for it in each]
    # The files of a profile's folder override the others.
    rules = _generalized(sorted(rules, key=lambda each: bool(each.profile)), paths)
    unreleased = (each for each in paths if _UNRELEASED.fullmatch(posixpath.basename(each)))
    suspects = [*unreleased, *(it for it in paths if format_of(it) and is_project_file(it))]
    matched = (it for each in rules for it in filter(compiled(each.path).fullmatch, suspects))
    lines = ["files:"]
    for rule in rules:
        fields = msgspec.structs.asdict(rule).items()
        lines.append("  - " + "\n    ".join(f"{key}: {_yaml(it)}" for key, it in fields if it))
    return lines + _listed("ignore", sorted(set(map(posixpath.basename, matched))))


def _placed(rule: Rule, folder: str, app: str) -> Rule:
    profile = "" if "{profile}" in rule.path else next(filter(_is_stage, folder.split("/")), "")
    path = posixpath.join(folder, rule.path)
    return msgspec.structs.replace(rule, path=path, app=rule.app or app, profile=profile)


def _application_names(folders: list[str], files: Mapping[str, bytes]) -> dict[str, str]:
    """The last telling word of each folder, or all of them if that is not unique."""
    titles = (re.search(pattern, files.get(name, b"")) for name, pattern in _TITLES.items())
    title = next((each[1].decode() for each in titles if each), "app")
    words = {
        folder: [it for it in folder.split("/") if it not in _GENERIC and not _is_stage(it)]
        or [title]
        for folder in folders
    }

    def key(folder: str) -> tuple[str, ...]:
        return words[folder][-1], *filter(_is_stage, folder.split("/"))

    counts = Counter(map(key, folders))
    names = {it: words[it][-1] if counts[key(it)] == 1 else it or title for it in folders}
    return {it: re.sub(r"[^A-Za-z0-9_.]+", "-", names[it]).strip("-.") or "app" for it in folders}


def _generalized(rules: list[Rule], paths: list[str]) -> list[Rule]:
    """Replace the rules of several folders by one with `{app}`, if that takes no further file."""
    groups = defaultdict(list)
    for rule in rules:
        path = f"/{rule.path}".replace(f"/{rule.app}/", "/{app}/", 1)[1:]
        is_orderly = path != rule.path and not rule.sections and "local" not in path
        groups[msgspec.structs.replace(rule, path=path, app=()) if is_orderly else rule].append(
            rule
        )
    found = []
    for general, group in groups.items():
        matches = filter(None, map(compiled(general.path).fullmatch, paths))
        is_exact = len(group) > 1 and {it["app"] for it in matches} == {it.app for it in group}
        found += [general] if is_exact else group
    return sorted(found, key=_precedence)


def _precedence(rule: Rule) -> tuple[bool, bool]:
    return "local" in posixpath.basename(rule.path), bool(rule.profile) or "{profile}" in rule.path


# Spring's layout, which Nacos has too


def _search_paths(folders: list[_Folder], rules: Mapping[str, list[Rule]]) -> tuple[str, ...]:
    """The folders whose files are named after applications."""
    found = []
    for folder in folders:
        is_free = all(each.dialect == "spring" for each in rules.get(folder.path, []))
        if is_free and _has_spring_applications(folder, bool(rules)):
            parts = ["{profile}" if _is_stage(each) else each for each in folder.path.split("/")]
            is_own = all(spring.is_in_own_folder(f"{parts[-1]}/{each}") for each in folder.names)
            found.append("/".join([*parts[:-1], "{app}"] if is_own else parts))
    return tuple(sorted(set(found), key=lambda each: (each.count("{"), each)))


def _has_spring_applications(folder: _Folder, needs_proof: bool) -> bool:
    names = [each for each in folder.names if each.endswith(spring.SUFFIXES)]
    own = [each for each in names if not each.startswith((spring.COMMON, "bootstrap", "."))]
    if not own or folder.path.endswith("/resources"):  # those are the files of one program
        return False
    texts = (folder.files.get(posixpath.join(folder.path, each), b"") for each in own)
    return (
        len(own) < len([each for each in names if not is_hidden(each)])
        or folder.path.endswith("_GROUP")
        or any(
            is_profile(stem_of(it).removeprefix(f"{posixpath.basename(folder.path)}-"))
            for it in own
        )
        or any(re.search(rb"(?m)^(spring[.:]|eureka[.:]|server\.port)", each) for each in texts)
        or (not needs_proof and any(is_profile(stem_of(it).rpartition("-")[2]) for it in own))
        or (not folder.path and len({*map(spring.base_of, own)}) < len({*map(stem_of, own)}))
    )


def _spring(paths: list[str], files: Mapping[str, bytes], search: tuple[str, ...]) -> list[str]:
    manifest, parser, parts = Manifest(search_paths=search), Parser(files), {}
    values = [each for each in spring.search(paths, manifest) if each.has_values]
    found = [each for each in values if is_name(stem_of(each.name))]
    for file in (each for each in found if each.path in files):
        with contextlib.suppress(InvalidInput):  # a plan reports it
            parts[file.path] = spring.parts_of(file, parser)
    names = spring.Names(found, manifest, parts)
    apps = {each.app or names.split(each)[0] for each in found} - {spring.COMMON}
    lines = ["layout: spring", *_listed("search_paths", list(filter(None, search)))]
    if re.search("nacos|_GROUP", " ".join(search)):
        lines.append("encoding: utf-8")
    doubts = sorted(set(filter(None, map(names.doubt, found))))
    if doubts:
        lines.append(
            "# Spring reads these names in two ways, and so do the lists. Keep one of each:"
        )
        lines += ("#   the application {0}, or the profile {2} of {1}".format(*it) for it in doubts)
        lines += _listed("applications", sorted(apps.union(each[0] for each in doubts)))
        lines += _listed("profiles", sorted({each[2] for each in doubts}))
    elif not apps:
        own = (part.application for each in parts.values() for part in each)
        lines += _listed("applications", [next(filter(is_name, own), "app")])
    return lines + _listed("ignore", sorted(each.path for each in {*values} - {*found}))


def _listed(key: str, items: list[str]) -> list[str]:
    return [f"{key}:", *(f"  - {_yaml(each)}" for each in items)] if items else []


def _yaml(value: object) -> str:
    is_plain = isinstance(value, str) and re.fullmatch(r"[\w.][\w./{}-]*", value)
    return str(value) if is_plain else json.dumps(value, ensure_ascii=False)
