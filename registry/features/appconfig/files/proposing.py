"""Proposes a manifest for a directory, by recognizing a framework from the file names.

Guessing is acceptable here, because a person reviews the manifest, and a plan shows its effect.
"""

from __future__ import annotations

import contextlib
import json
import posixpath
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from registry.errors import InvalidInput
from registry.features.appconfig.documents.parsing import format_of, parse
from registry.features.appconfig.files import spring
from registry.features.appconfig.files.content import DEFAULT, MANIFEST, is_name
from registry.features.appconfig.files.layouts import recognize
from registry.features.appconfig.files.manifest import Rule
from registry.features.appconfig.files.paths import (
    is_documentation,
    is_hidden,
    is_project_file,
    is_server_file,
    scripts_beside,
    stem_of,
)
from registry.features.appconfig.files.patterns import compiled

#: Matches paths to skip: folders of tests, dependencies and build output, and paths with characters
#: that a manifest pattern cannot express.
_SKIPPED: Final = re.compile(
    r"(^|/)(\.[^/]*|node_modules|vendor|target|obj|bin|dist|src/test|tests|testdata|templates"
    r"|ci|hack|crds|locales|i18n)/|[{}*:\\]"
)
#: The files whose content helps to recognize a framework. Other files are not read, because a
#: repository may have megabytes of data.
_TELLING: Final = re.compile(
    r"(.*/)?(settings|config)\.[^/]*"
    r"|([^/]*/|.*(conf|nacos|_GROUP).*/)?[^./][^/]*\.(ya?ml|properties)"
)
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

    def rules(self, *patterns: str, dialect: str = "") -> list[Rule]:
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


def propose_manifest(paths: list[str], files: dict[str, bytes], framework: str = "") -> str:
    """Write a manifest for `framework`, or for the frameworks that the files suggest.

    The first line names the frameworks. `files` has the content of some files for which
    `is_telling` holds. Raises `InvalidInput`.
    """
    choice = f"name one of {', '.join(FRAMEWORKS)}"
    if framework and framework not in FRAMEWORKS:
        raise InvalidInput(f"{framework[:64]!r} is not a known framework: {choice}")
    paths = sorted(each for each in paths if each != MANIFEST and not is_documentation(each))
    visible = [each for each in paths if not is_hidden(each)]
    folders = _folders(paths, files)
    kinds = _frameworks_of(folders, framework, has_gemfile="Gemfile" in paths)
    name = framework or _suggested(visible, folders, kinds)
    if name in ("spring", "nacos"):
        lines = _spring(visible, folders, name)
    elif name == "folders":
        lines = ["layout: folders"]
    elif name == "nginx":
        lines = _with_rules(_of_one_server(visible), paths, files)
    else:
        kinds = dict.fromkeys(_for_plain(folders), name) if name == "plain" else kinds
        rules = {it.path: _RULES[kinds[it.path]](it) for it in folders if it.path in kinds}
        lines = _with_rules(rules, paths, files)
    if not lines:
        what = f"no files of {framework} found" if framework else "no configuration found"
        raise InvalidInput(f"{what}: {choice}, or write {MANIFEST} by hand")
    title = f"# For {name}. `registry release plan` shows what each file means."
    return "\n".join([title, *lines, ""])


def _suggested(paths: list[str], folders: list[_Folder], kinds: dict[str, str]) -> str:
    """Guess the directory's framework. Several are joined, as in "helm and dotenv"."""
    free = (each for each in folders if kinds.get(each.path) in (None, "spring-boot"))
    served = " ".join(f"/{each.path}" for each in free if _is_served(each))
    return (
        _layout(paths)
        or (served and ("nacos" if re.search("nacos|_GROUP", served) else "spring"))
        or " and ".join(each for each in _RULES if each in kinds.values())
        or ("plain" if _for_plain(folders) else "nginx")
    )


def _layout(paths: list[str]) -> str:
    """Return the layout that the directory clearly has without a manifest, if any."""
    with contextlib.suppress(InvalidInput):
        layout, foreign_file = recognize(paths)
        is_filled = any(is_server_file(it) or _has_values(it) for it in paths)
        return layout if is_filled and not foreign_file else ""
    return ""


def _frameworks_of(folders: list[_Folder], named: str, has_gemfile: bool) -> dict[str, str]:
    """Map each folder to the first framework whose typical files the folder contains."""
    found: dict[str, str] = {}
    for folder in folders:
        is_ruby = has_gemfile or folder.rules("database.yml", "settings/*.yml")
        likely = (it for it in _RULES if it != "plain" and (it != "rails" or is_ruby))
        names = (it for it in (_RULES.keys() & {named} if named else likely) if _RULES[it](folder))
        # The rules of Rails cover its subfolders.
        if found.get(posixpath.dirname(folder.path)) != "rails" and (name := next(names, "")):
            found[folder.path] = name
    return found


def _folders(paths: list[str], files: Mapping[str, bytes]) -> list[_Folder]:
    # The folders charts/ and examples/ of a Helm chart belong to that chart.
    charts = [posixpath.dirname(each) for each in paths if f"/{each}".endswith("/Chart.yaml")]
    below_charts = tuple(
        posixpath.join(each, it) for each in charts for it in ("charts/", "examples/")
    )
    names, nested = defaultdict(list), defaultdict(list)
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
    """Return rules that name applications after files.

    `web-prod.yml` becomes a profile of `web`.
    """
    stems = {re.sub(rf"[-._]{_PROFILE.pattern}$", "", stem_of(it)) for it in folder.names}
    return [
        msgspec.structs.replace(rule, app=stem)
        for stem in sorted(filter(is_name, stems))
        for rule in folder.rules(*_variants(stem))
    ]


#: The rules of each framework. If several frameworks fit a folder, the first is suggested.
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


def _for_plain(folders: list[_Folder]) -> list[str]:
    """Choose the folders to release: config folders, else profile folders, else the root."""
    paths = [each.path for each in folders]
    chosen = [each for each in paths if posixpath.basename(each) in _CONFIG_FOLDERS]
    chosen = chosen or [each for each in paths if _is_stage(posixpath.basename(each))]
    return chosen or [each for each in paths if not each]


def _of_one_server(paths: list[str]) -> dict[str, list[Rule]]:
    """Write rules for a tree such as /etc/nginx, whose files include each other by path."""
    paths = [it for it in paths if not (is_project_file(it) or _SKIPPED.search(it))]
    main = next((each for each in paths if "/" not in each and is_server_file(each)), None)
    if main is None:
        return {}
    servers = (posixpath.splitext(each)[1] for each in paths if is_server_file(each))
    suffixes = tuple(sorted(set(filter(None, servers))))
    patterns = [f"**/*{each}" for each in suffixes]
    patterns += (each for each in paths if "/" not in each and not each.endswith(suffixes))
    return {"": [Rule(path=each, app=stem_of(main), format="whole") for each in patterns]}


def _with_rules(
    by_folder: dict[str, list[Rule]], paths: list[str], files: Mapping[str, bytes]
) -> list[str]:
    apps = _application_names(list(by_folder), files)
    rules = [_placed(it, path, apps[path]) for path, each in by_folder.items() for it in each]
    rules.sort(key=_precedence)
    unreleased = (each for each in paths if _UNRELEASED.fullmatch(posixpath.basename(each)))
    suspects = [*unreleased, *(it for it in paths if format_of(it) and is_project_file(it))]
    matched = (it for each in rules for it in filter(compiled(each.path).fullmatch, suspects))
    lines = ["files:"]
    for rule in rules:
        fields = msgspec.structs.asdict(rule).items()
        lines.append("  - " + "\n    ".join(f"{key}: {_yaml(it)}" for key, it in fields if it))
    ignored = _listed("ignore", sorted(set(map(posixpath.basename, matched))))
    scripts = scripts_beside(paths, (each.path for each in rules))
    lines += (f"# Left out, because code is not run: {_yaml(each)}" for each in scripts)
    return lines + ignored if rules else []


def _placed(rule: Rule, folder: str, app: str) -> Rule:
    profile = "" if "{profile}" in rule.path else next(filter(_is_stage, folder.split("/")), "")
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


# Spring's layout, which Nacos has too


def _spring(paths: list[str], folders: list[_Folder], framework: str) -> list[str]:
    """Propose a manifest for Spring's layout.

    No `search_paths` are proposed if Spring's layout is recognized without them, because files in a
    search path would override the files in the root.
    """
    folders = [it for it in folders if any(name.endswith(spring.SUFFIXES) for name in it.names)]
    served = [] if _layout(paths) == "spring" else [*filter(_is_served, folders)] or folders
    parents = {posixpath.dirname(each.path) for each in served if each.path}
    beside = [each for each in folders if posixpath.dirname(each.path) in parents]
    served = [*served, *filter(_may_be_served, beside)]
    found = set()
    for folder in (each for each in served if each.path):
        parts = ["{profile}" if _is_stage(each) else each for each in folder.path.split("/")]
        is_own = all(spring.is_in_own_folder(f"{parts[-1]}/{each}") for each in folder.names)
        found.add("/".join([*parts[:-1], "{app}"] if is_own else parts))
    search_paths = _listed("search_paths", sorted(found, key=lambda it: (it.count("{"), it)))
    encoding = ["encoding: utf-8"] if framework == "nacos" else []
    return ["layout: spring", *search_paths, *encoding] if folders else []


def _is_served(folder: _Folder) -> bool:
    """Whether a folder seems to hold the files of a Spring config server, such as `orders.yml`."""
    names = [each for each in folder.names if each.endswith(spring.SUFFIXES)]
    own = [each for each in names if not each.startswith((spring.COMMON, "bootstrap", "."))]
    # `resources` holds the files of a single program.
    if not own or folder.path.endswith("/resources"):
        return False
    texts = (folder.files.get(posixpath.join(folder.path, each), b"") for each in own)
    return (
        any(each.startswith(spring.COMMON) for each in names)
        or folder.path.endswith("_GROUP")
        or any(map(spring.SETTING.search, texts))
    )


def _may_be_served(folder: _Folder) -> bool:
    """Whether a sibling of a folder with Spring config files probably holds such files too.

    This is less strict than `_is_served`: a properties file, or a profile in a file name, suffices.
    """
    has_profile = any(_is_stage(stem_of(each).rpartition("-")[2]) for each in folder.names)
    is_likely = has_profile or any(each.endswith(".properties") for each in folder.names)
    return is_likely and not folder.path.endswith("/resources")


def _listed(key: str, items: list[str]) -> list[str]:
    return [f"{key}:", *(f"  - {_yaml(each)}" for each in items)] if items else []


def _yaml(value: object) -> str:
    is_plain = isinstance(value, str) and re.fullmatch(r"[\w.][\w./{}-]*", value)
    return str(value) if is_plain else json.dumps(value, ensure_ascii=False)
