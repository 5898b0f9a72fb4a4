"""Proposes a manifest for the files of one framework, and says what the manifest means."""

import contextlib
import json
import posixpath
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from registry.appconfig.documents.parser import format_of, parse
from registry.appconfig.documents.values import Dialect
from registry.appconfig.files import spring_layout
from registry.appconfig.files.layout_detection import survey
from registry.appconfig.files.manifest import Rule, read_manifest
from registry.appconfig.files.manifest_patterns import compiled
from registry.appconfig.files.paths import (
    Place,
    is_documentation,
    is_hidden,
    is_project_file,
    is_server_file,
    stem_of,
)
from registry.appconfig.files.profile_selection import DEFAULT, MANIFEST, SPRING_SUFFIXES, is_name
from registry.errors import InvalidInput
from registry.values.text.quote import first_few

#: Matches paths to skip: folders of tests, dependencies and build output, and paths with characters
#: that a manifest pattern cannot express.
_SKIPPED: Final = re.compile(
    r"(^|/)(\.[^/]*|node_modules|vendor|target|obj|bin|dist|src/test|tests|testdata|templates"
    r"|ci|hack|crds|locales|i18n)/|[{}*:\\]"
)
#: The path by which each framework is recognized. The user must name any other framework.
_SIGNS: Final = {
    "spring": r"application(-[^/]*)?\.(ya?ml|properties)",
    "nacos": r".*_GROUP/[^/]*",
    "folders": r"(?!config/)[^/]*/default\.(ya?ml|json|toml|properties)",
    "dotnet": r"(.*/)?appsettings\.json",
    "helm": r"(.*/)?Chart\.yaml",
    "rails": r"config/(application\.rb|database\.yml)",
    "dynaconf": r"(.*/)?settings\.toml",
    "spring-boot": r"(.*/)?src/main/resources/application[^/]*\.(ya?ml|properties)",
    "node-config": r"config/default\.(ya?ml|json)",
    "dotenv": r"(.*/)?\.env",
    "nginx": r"nginx\.conf",
}
#: The files that may have a section for each profile. A repository may have megabytes of others.
_TELLING: Final = re.compile(r"(.*/)?(settings|config)\.[^/]*|((.*/)?config/)?[^/]*\.ya?ml")
_SHOWN_MAX: Final = 10
#: Matches files that are not released: examples, and files with one machine's secrets.
_UNRELEASED: Final = re.compile(
    r".*[-._](example|sample|template|dist|schema)(\..*)?|\.env.*\.local(\..*)?|\.secrets\..*"
    r"|custom-environment-variables\..*"
)
_PROFILE: Final = re.compile(
    r"(default|dev|develop|development|local|test|testing|qa|sit|uat|fat|stage|staging|stg"
    r"|pre|preprod|pro|prd|prod|production)\d*",
    re.IGNORECASE,
)
_CONFIG_FOLDERS: Final = ("config", "configs", "configuration", "conf", "etc", "settings")
#: Folder names that are too generic to be the name of an application.
_GENERIC: Final = ("", "src", "main", "resources", "wwwroot", "env", "environments")
#: File name -> a regular expression that extracts the project's name from that file.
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
    nested: list[str]  # the files in its subfolders, relative to it
    files: Mapping[str, bytes]  # the files of the whole directory

    def rules(self, *patterns: str, dialect: Dialect = "") -> list[Rule]:
        """Return a rule for each pattern that matches a file in this folder.

        `EXT` in a pattern is tried with each suffix in `_SUFFIXES`.
        """
        full = dict.fromkeys(each.replace("EXT", it) for each in patterns for it in _SUFFIXES)
        paths = self.names + self.nested
        found = (each for each in full if any(map(compiled(each).fullmatch, paths)))
        return [Rule(path=each, dialect=dialect) for each in found]

    def has_sections(self, name: str) -> bool:
        data = self.files.get(posixpath.join(self.path, name), b"")
        with contextlib.suppress(InvalidInput):
            document = parse(data, format_of(name) or "yaml", "yaml-1.1")[0]
            keys = document.tree.keys() - {"dynaconf_merge"}
            usual = {each.lower() for each in keys if _PROFILE.fullmatch(each)}
            is_plausible = DEFAULT in usual or 2 * len(usual) >= len(keys) > 0
            return is_plausible and keys == document.sections().keys()
        return False


def is_telling(path: str) -> bool:
    """Whether `propose_manifest` needs the content of this file, and not only its path."""
    return path in _TITLES or (_has_values(path) and _TELLING.fullmatch(path) is not None)


def _has_values(path: str) -> bool:
    return format_of(path) is not None and not (is_project_file(path) or _SKIPPED.search(path))


def propose_manifest(
    paths: list[str], files: dict[str, bytes], framework: str = ""
) -> tuple[str, list[str]]:
    """Return a manifest, and lines that tell the user how it understands the directory.

    `files` has the content of some files for which `is_telling` holds. Raises `InvalidInput`.
    """
    paths = sorted(each for each in paths if each != MANIFEST and not is_documentation(each))
    name, reason = (framework, "you named it") if framework else _recognize(paths)
    if name not in FRAMEWORKS:
        raise InvalidInput(f"{name[:64]!r} is not a known framework: {_CHOICE}")
    folders = _folders(paths, files)
    if name in ("spring", "nacos"):
        lines = _spring(folders, name)
    elif name == "folders":
        lines = ["layout: folders"]
    else:
        rules = _nginx(paths) if name == "nginx" else _rules_of(name, folders, files)
        lines = _with_rules(rules, paths)
    if not lines:
        raise InvalidInput(f"no files of {name} found: {_CHOICE}")
    title = f"# For {name}. `registry release plan` shows what each file means."
    text = "\n".join([title, *lines, ""])
    return text, [f"Took the directory for {name}, because {reason}.", *_summary(text, paths)]


def _recognize(paths: list[str]) -> tuple[str, str]:
    """Return the only framework whose typical file is there, and the reason, or raise."""
    paths = [each for each in reversed(paths) if not _SKIPPED.search(each)]
    found = {name: it for name, sign in _SIGNS.items() for it in paths if re.fullmatch(sign, it)}
    if len(found) != 1:
        seen = " and ".join(f"{name} ({path[:255]!r})" for name, path in found.items())
        raise InvalidInput(f"found the typical files of {seen or 'no framework'}: {_CHOICE}")
    name, path = found.popitem()
    return name, f"it has {path[:255]!r}"


def _summary(manifest: str, paths: list[str]) -> Iterator[str]:
    found = survey(paths, read_manifest(manifest.encode()))
    places = [it for it in found.places if it.role == "values" or found.layout != "spring"]
    by_app = defaultdict(list)
    named = _unambiguous(places) if found.layout == "spring" else places
    for place in sorted(named, key=lambda each: each.profile):
        for app in place.owners or ["Each application"]:
            by_app[app].append(place.path + f" (profile {place.profile})" * bool(place.profile))
    yield from (f"{app} gets {first_few(it, _SHOWN_MAX)}" for app, it in sorted(by_app.items()))
    if ambiguous := sorted({each.path for each in places} - {each.path for each in named}):
        yield f"A client's name and profiles select among {first_few(ambiguous, _SHOWN_MAX)}"
    if unused := sorted({*filter(_has_values, paths)} - {each.path for each in places}):
        yield f"No application gets the values of {first_few(unused, _SHOWN_MAX)}"


def _unambiguous(places: list[Place]) -> list[Place]:
    """Leave out a file such as `api-gateway.yml`, which may be an application's or a profile's."""
    readings = Counter(each.path for each in places)
    return [each for each in places if readings[each.path] == 1 or not each.owners]


def _folders(paths: list[str], files: Mapping[str, bytes]) -> list[_Folder]:
    # The folders charts/ and examples/ of a Helm chart belong to that chart.
    charts = [posixpath.dirname(each) for each in paths if f"/{each}".endswith("/Chart.yaml")]
    below_charts = tuple(
        posixpath.join(each, it) for each in charts for it in ("charts/", "examples/")
    )
    names = defaultdict(list)
    nested = defaultdict(list)
    for path in paths:
        folder, name = posixpath.split(path)
        if _has_values(path) and not (path.startswith(below_charts) or _UNRELEASED.fullmatch(name)):
            names[folder].append(name)
            nested[posixpath.dirname(folder)].append(f"{posixpath.basename(folder)}/{name}")
    return [_Folder(each, names[each], nested[each], files) for each in sorted(names)]


def _is_stage(name: str) -> bool:
    return _PROFILE.fullmatch(name) is not None


# The rules of each framework. Their paths are relative to a folder.


def _variants(stem: str) -> list[str]:
    return [f"{stem}.EXT", *(f"{stem}{each}{{profile}}.EXT" for each in "-._")]


def _dynaconf(folder: _Folder) -> list[Rule]:
    found = folder.rules("settings.EXT", "settings.local.EXT", dialect="dynaconf")
    if any(folder.has_sections(each.path) for each in found):
        return [msgspec.structs.replace(each, sections=True) for each in found]
    others = [Rule(path=it, sections=True) for it in folder.names if folder.has_sections(it)]
    return folder.rules(*_variants("settings")) or others


def _rails(folder: _Folder) -> list[Rule]:
    """Return the manifest rules for the `config` folder of a Rails project.

    Each file with a section per environment, such as `database.yml`, becomes an application. The
    `settings` files of the `config` gem together form one more.
    """
    if posixpath.basename(folder.path) not in ("config", ""):
        return []
    own = [each for each in folder.names if each.endswith(".yml") and folder.has_sections(each)]
    found = [Rule(path=it, app=stem_of(it), dialect="rails", sections=True) for it in own]
    for suffix in () if "settings.yml" in own else (".yml", ".local.yml"):
        stems = ("settings", "settings/{profile}", "environments/{profile}")
        found += folder.rules(*(each + suffix for each in stems), dialect="rails")
    return found


def _node_config(folder: _Folder) -> list[Rule]:
    stems = set(map(stem_of, folder.names))
    if not any(map(_is_stage, stems)):
        return []
    bases = (f"{each}.EXT" for each in (DEFAULT, "base", "common", "config"))
    on_top = ["local.EXT", "local-{profile}.EXT"] if DEFAULT in stems else []
    return folder.rules(*bases, "{profile}.EXT", *on_top)


def _plain(folder: _Folder) -> list[Rule]:
    """Name applications after files. `web-prod.yml` becomes a profile of `web`."""
    stems = {re.sub(rf"[-._]{_PROFILE.pattern}$", "", stem_of(it)) for it in folder.names}
    return [
        msgspec.structs.replace(rule, app=stem)
        for stem in sorted(filter(is_name, stems))
        for rule in folder.rules(*_variants(stem))
    ]


#: The rules of each framework.
_RULES: Final[dict[str, Callable[[_Folder], list[Rule]]]] = {
    "dotnet": lambda it: it.rules(
        "appsettings.json", "appsettings.{profile}.json", dialect="dotnet"
    ),
    "helm": lambda it: it.rules(*_variants("values"), dialect="helm"),
    "rails": _rails,
    "dynaconf": _dynaconf,
    "spring-boot": lambda it: it.rules(
        "application.EXT", "application-{profile}.EXT", dialect="spring"
    ),
    "node-config": _node_config,
    "viper": lambda it: _node_config(it) or it.rules(*_variants("config")),
    "dotenv": lambda it: it.rules(".env", "app.env", ".env.{profile}"),
    "plain": _plain,
}
FRAMEWORKS: Final = ("spring", "nacos", "folders", *_RULES, "nginx")
_CHOICE: Final = f"set -framework to one of {', '.join(FRAMEWORKS)}, or write {MANIFEST} by hand"


def _rules_of(framework: str, folders: list[_Folder], files: Mapping[str, bytes]) -> list[Rule]:
    """Return the rules for the whole directory. Each folder, or each chart, is an application."""
    found = {each.path: rules for each in folders if (rules := _RULES[framework](each))}
    charts = [each.path for each in folders if framework == "helm" and "Chart.yaml" in each.names]
    apps = _application_names(charts or list(found), files)
    placed = [_placed(it, path, app) for path, app in apps.items() for it in found.get(path, ())]
    if len(charts) == 1:  # with several charts, the user must say whose the other files are
        for path in sorted(found.keys() - apps.keys()):
            profile = posixpath.basename(path)
            placed += (_placed(each, path, apps[charts[0]], profile) for each in found[path])
    return sorted(placed, key=_precedence)


def _nginx(paths: list[str]) -> list[Rule]:
    """Write rules for a tree such as /etc/nginx, whose files include each other by path."""
    paths = [
        it for it in paths if not (is_hidden(it) or is_project_file(it) or _SKIPPED.search(it))
    ]
    main = next((each for each in paths if "/" not in each and is_server_file(each)), None)
    if main is None:
        return []
    servers = (posixpath.splitext(each)[1] for each in paths if is_server_file(each))
    suffixes = tuple(sorted(set(filter(None, servers))))
    patterns = [f"**/*{each}" for each in suffixes]
    patterns += (each for each in paths if "/" not in each and not each.endswith(suffixes))
    return [Rule(path=each, app=stem_of(main), format="whole") for each in patterns]


def _with_rules(rules: list[Rule], paths: list[str]) -> list[str]:
    unreleased = (each for each in paths if _UNRELEASED.fullmatch(posixpath.basename(each)))
    suspects = [*unreleased, *(it for it in paths if format_of(it) and is_project_file(it))]
    matched = (it for each in rules for it in filter(compiled(each.path).fullmatch, suspects))
    lines = ["files:"]
    for rule in rules:
        fields = msgspec.structs.asdict(rule).items()
        lines.append("  - " + "\n    ".join(f"{key}: {_yaml(it)}" for key, it in fields if it))
    ignored = _listed("ignore", sorted(set(map(posixpath.basename, matched))))
    return lines + ignored if rules else []


def _placed(rule: Rule, folder: str, app: str, profile: str = "") -> Rule:
    stages = filter(_is_stage, folder.split("/"))
    profile = "" if "{profile}" in rule.path else next(stages, profile)
    path = posixpath.join(folder, rule.path)
    return msgspec.structs.replace(rule, path=path, app=rule.app or app, profile=profile)


def _application_names(folders: list[str], files: Mapping[str, bytes]) -> dict[str, str]:
    """Name each folder's application after the last non-generic part of its path.

    If two names would clash, the whole path is used.
    """
    titles = (re.search(pattern, files.get(name, b"")) for name, pattern in _TITLES.items())
    title = next((each[1].decode() for each in titles if each), "app")
    generic = {*_CONFIG_FOLDERS, *_GENERIC}
    words = {
        folder: [it for it in folder.split("/") if not (it in generic or _is_stage(it))] or [title]
        for folder in folders
    }

    def key(folder: str) -> tuple[str, ...]:
        return words[folder][-1], *filter(_is_stage, folder.split("/"))

    counts = Counter(map(key, folders))
    names = {it: words[it][-1] if counts[key(it)] == 1 else it or title for it in folders}
    return {it: re.sub(r"[^A-Za-z0-9_.]+", "-", names[it]).strip("-.") or "app" for it in folders}


def _precedence(rule: Rule) -> tuple[bool, bool, bool]:
    """Return a sort key that puts rules for profiles after the others, and local files last."""
    has_profile = bool(rule.profile) or "{profile}" in rule.path
    return "local" in posixpath.basename(rule.path), has_profile, bool(rule.profile)


def _spring(folders: list[_Folder], framework: str) -> list[str]:
    """Propose Spring's layout, which Nacos has too.

    A root with `application.yml` gets no `search_paths`, whose files would override the root's.
    """
    folders = [it for it in folders if any(name.endswith(SPRING_SUFFIXES) for name in it.names)]
    top = (name for each in folders if not each.path for name in each.names)
    searched = [] if any(re.fullmatch(_SIGNS["spring"], name) for name in top) else folders
    found = set()
    # `resources` holds the files of a single program.
    for folder in (it for it in searched if it.path and not it.path.endswith("/resources")):
        parts = ["{profile}" if _is_stage(each) else each for each in folder.path.split("/")]
        is_own = all(spring_layout.is_in_own_folder(f"{parts[-1]}/{each}") for each in folder.names)
        found.add("/".join([*parts[:-1], "{app}"] if is_own else parts))
    search_paths = _listed("search_paths", sorted(found, key=lambda it: (it.count("{"), it)))
    encoding = ["encoding: utf-8"] if framework == "nacos" else []
    return ["layout: spring", *search_paths, *encoding] if folders else []


def _listed(key: str, items: list[str]) -> list[str]:
    return [f"{key}:", *(f"  - {_yaml(each)}" for each in items)] if items else []


def _yaml(value: object) -> str:
    is_plain = isinstance(value, str) and re.fullmatch(r"[\w.][\w./{}-]*", value)
    return str(value) if is_plain else json.dumps(value, ensure_ascii=False)
