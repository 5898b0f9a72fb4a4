"""Matches paths against the patterns of the manifest.

A pattern may contain `{app}`, `{profile}`, `*` (within one name) and `**` (across folders).
"""

import posixpath
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from registry.appconfig.documents.parser import format_of
from registry.appconfig.documents.values import FileFormat
from registry.appconfig.files.manifest import Manifest, Rule
from registry.appconfig.files.paths import Place, Role
from registry.appconfig.files.profile_selection import DEFAULT, MANIFEST, is_name
from registry.errors import InvalidInput

_TOKEN: Final = re.compile(r"(\{[^{}]*\}|\*\*/|\*\*|\*)")
_WILDCARDS: Final = {"**/": "(?:[^/]+/)*", "**": ".*", "*": "[^/]*"}
_TREE: Final = re.compile(r"([^*]*)\*\*(/\*)?[^/]*")
_NAME: Final = "[^/.][^/]*"


def compiled(pattern: str, app: str = _NAME) -> re.Pattern[str]:
    """Compile a pattern. `app` is the regular expression that `{app}` stands for."""
    known = {**_WILDCARDS, "{app}": f"(?P<app>{app})", "{profile}": f"(?P<profile>{_NAME})"}
    parts = []
    for token in _TOKEN.split(pattern.removeprefix("./").strip("/")):
        parts.append(known.get(token) or re.escape(token))
        if token.startswith("{"):
            if token not in known:
                raise InvalidInput(f"{MANIFEST}: {token!r} is unknown: use {{app}} or {{profile}}")
            known[token] = f"(?P={token[1:-1]})"
    return re.compile("".join(parts))


def without_ignored(paths: list[str], patterns: Sequence[str]) -> list[str]:
    """Return the paths that match none of the manifest's `ignore` patterns.

    As in `.gitignore`, patterns can match folders, and match at any depth if they have no slash.
    Raises `InvalidInput` for a pattern that would silently let a private file through.
    """
    kept = paths
    for pattern in patterns:
        matches = _ignoring(pattern).match
        if not any(map(matches, paths)) and (advice := _slip_in(pattern, paths)):
            raise InvalidInput(f"{MANIFEST}: {pattern!r} in `ignore` matches no file: {advice}")
        kept = [path for path in kept if not matches(path)]
    return kept


def _ignoring(pattern: str, flags: int = 0) -> re.Pattern[str]:
    anchored = pattern if "/" in pattern.rstrip("/") else f"**/{pattern}"
    return re.compile(compiled(anchored).pattern + "(/|$)", flags)


def _slip_in(pattern: str, paths: list[str]) -> str:
    """Return advice if a pattern that matches no file seems to be written for other rules."""
    if "\\" in pattern:
        return "write / between directories, not a backslash"
    if re.search(r"^!|[?\[]", pattern):
        return "the only wildcards are * and **, and ! has no meaning"
    if not (pattern.isprintable() and pattern == pattern.strip()):
        return "it has a space at one end, or an invisible character"
    similar = next(filter(_ignoring(pattern, re.IGNORECASE).match, paths), "")
    return similar and f"{similar[:255]!r} differs from it by case"


class _Matcher:
    def __init__(self, rule: Rule, rank: int) -> None:
        self.rule = rule
        self.rank = rank
        self.pattern = compiled(rule.path)
        # Length -> a variant of `pattern` whose {app} matches exactly that many characters.
        self._by_length: dict[int, re.Pattern[str]] = {}
        literal = _TOKEN.sub("", rule.path)
        self.precision = literal == rule.path, sum(map(str.isalnum, literal))

    def _matches(self, path: str) -> Iterator[re.Match[str]]:
        """Find each way to match a path: `{app}-{profile}` matches a-b-c in two ways."""
        if not (longest := self.pattern.fullmatch(path)):
            return
        yield longest
        for length in range(1, len(longest["app"])) if self.pattern.groups == 2 else ():
            if length not in self._by_length:
                app = f"[^/.][^/]{{{length - 1}}}"
                self._by_length[length] = compiled(self.rule.path, app)
            if match := self._by_length[length].fullmatch(path):
                yield match

    def readings(self, path: str) -> Iterator[Place]:
        rule = self.rule
        format: FileFormat = rule.format or format_of(path) or "whole"
        role: Role = format if format in ("whole", "schema") else "values"
        for match in self._matches(path):
            names = match.groupdict()
            profile = names.get("profile", rule.profile)
            yield Place(
                path=path,
                owners=(names["app"],) if "app" in names else rule.apps,
                role=role,
                profile="" if profile == DEFAULT and rule.dialect != "spring" else profile,
                name=(rule.name or _served_name(rule.path, path)) if role == "whole" else "",
                format=format,
                dialect=rule.dialect,
                has_sections=rule.sections,
                rank=self.rank,
            )


def _served_name(pattern: str, path: str) -> str:
    """Return the name under which a file is served.

    This is normally the base name. With the pattern `etc/**`, `etc/a/b.conf` is named `a/b.conf`.
    """
    if tree := _TREE.fullmatch(pattern.removeprefix("./").strip("/")):
        return path.split("/", tree[1].count("/"))[-1]
    return posixpath.basename(path)


def _matchers(manifest: Manifest) -> Iterator[_Matcher]:
    """Build the matchers of the manifest's rules.

    Adjacent rules for profiles share a rank, so that the order in which a client lists its profiles
    decides their precedence.
    """
    rank = len(manifest.search_paths) + 2  # rules override the files of a layout
    for rule in manifest.files:
        rank += rule.sections or not (rule.profile or "{profile}" in rule.path)
        yield _Matcher(rule, rank)
        rank += rule.sections


def places(paths: Iterable[str], manifest: Manifest) -> list[Place]:
    """Return the `Place`s of the files that match a rule of the manifest, in rule order.

    If several patterns match a file, the pattern with the most literal text wins.
    """
    matchers = list(_matchers(manifest))
    listed = set(manifest.applications)
    found: list[tuple[int, Place]] = []
    for path in paths:
        hits = [(at, each) for at, each in enumerate(matchers) if each.pattern.fullmatch(path)]
        best = max((each.precision for _, each in hits), default=None)
        readings = {
            place: at
            for at, each in hits
            if each.precision == best
            for place in each.readings(path)
        }
        found += ((readings[each], each) for each in _chosen(list(readings), listed))
    return [place for _, place in sorted(found, key=lambda each: (each[0], each[1].path))]


def _chosen(readings: list[Place], listed: set[str]) -> Iterable[Place]:
    """Of the ways in which a path matches the rules, keep one for each application.

    Matches with valid names are preferred, and then applications that the manifest lists.
    """
    valid = [it for it in readings if all(map(is_name, (*it.owners, it.profile or DEFAULT)))]
    chosen = [each for each in valid if listed.intersection(each.owners)] or valid or readings
    first: dict[tuple[str, ...], Place] = {}
    named = {name for it in chosen for name in it.owners if name in listed and name in it.path}
    for place in chosen:
        if not any(_splits_name(place, name) for name in named):
            first.setdefault(place.owners, place)
    return first.values()


def _splits_name(place: Place, name: str) -> bool:
    """Whether a match reads an application's name as a shorter application and a profile."""
    is_shorter = name not in place.owners and any(each in name for each in place.owners)
    return bool(place.profile) and is_shorter
