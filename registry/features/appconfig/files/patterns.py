"""Applies the patterns of the manifest: `{app}`, `{profile}`, `*` within a name, `**` across."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from registry.errors import InvalidInput
from registry.features.appconfig.documents.parsing import format_of
from registry.features.appconfig.files.content import DEFAULT, MANIFEST
from registry.features.appconfig.files.manifest import Manifest, Rule, ambiguous
from registry.features.appconfig.files.paths import Place, is_profile

_TOKEN: Final = re.compile(r"(\{[^{}]*\}|\*\*/|\*\*|\*)")
_WILDCARDS: Final = {"**/": "(?:[^/]+/)*", "**": ".*", "*": "[^/]*"}
_TREE: Final = re.compile(r"([^*]*)\*\*(/\*)?[^/]*")
_LONGEST: Final = "[^/.][^/]*"
_SHORTEST: Final = "[^/.][^/]*?"


def compiled(pattern: str, app: str = _LONGEST, profile: str = _LONGEST) -> re.Pattern[str]:
    """`app` and `profile` are the regular expressions for the two placeholders."""
    known = {**_WILDCARDS, "{app}": f"(?P<app>{app})", "{profile}": f"(?P<profile>{profile})"}
    parts = []
    for token in _TOKEN.split(pattern.removeprefix("./").strip("/")):
        parts.append(known.get(token) or re.escape(token))
        if token.startswith("{"):
            if token not in known:
                raise InvalidInput(f"{MANIFEST}: {token!r} is unknown: use {{app}} or {{profile}}")
            known[token] = f"(?P={token[1:-1]})"
    return re.compile("".join(parts))


def without_ignored(paths: Iterable[str], patterns: Sequence[str]) -> list[str]:
    """As in `.gitignore`, a pattern also matches folders, and without a slash at any depth."""
    anchored = (each if "/" in each.rstrip("/") else f"**/{each}" for each in patterns)
    ignored = [re.compile(compiled(each).pattern + "(/|$)") for each in anchored]
    return [path for path in paths if not any(each.match(path) for each in ignored)]


class _Matcher:
    def __init__(self, rule: Rule, rank: int, manifest: Manifest) -> None:
        self.rule, self.rank = rule, rank
        self.patterns = [compiled(rule.path)]
        if "{app}" in rule.path and "{profile}" in rule.path:
            self.patterns += [
                compiled(rule.path, app=_SHORTEST, profile=_SHORTEST),
                compiled(rule.path, app=_one_of(manifest.applications)),
                compiled(rule.path, app=_SHORTEST, profile=_one_of(manifest.profiles)),
            ]
        literal = _TOKEN.sub("", rule.path)
        self.precision = literal == rule.path, sum(map(str.isalnum, literal))

    def readings(self, path: str) -> Iterator[Place]:
        rule = self.rule
        format = rule.format or format_of(path) or "whole"
        role = format if format in {"whole", "schema"} else "values"
        for match in filter(None, (each.fullmatch(path) for each in self.patterns)):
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
    """A pattern for a tree, such as `etc/**` or `etc/**/*.conf`, keeps the folders in that tree."""
    if tree := _TREE.fullmatch(pattern.removeprefix("./").strip("/")):
        return path.split("/", tree[1].count("/"))[-1]
    return posixpath.basename(path)


def _one_of(names: Sequence[str]) -> str:
    return "|".join(map(re.escape, sorted(names, key=len, reverse=True))) or "(?!)"


def _matchers(manifest: Manifest) -> Iterator[_Matcher]:
    """Adjacent rules for profiles have one rank, so that the reader's order of profiles decides."""
    rank = len(manifest.search_paths) + 2  # above the files of a layout
    for rule in manifest.files:
        rank += rule.sections or not (rule.profile or "{profile}" in rule.path)
        yield _Matcher(rule, rank, manifest)
        rank += rule.sections


def places(paths: Iterable[str], manifest: Manifest) -> list[Place]:
    """The files that match a rule, in the order of the rules. The most literal pattern counts."""
    matchers = list(_matchers(manifest))
    found = []
    for path in paths:
        hits = [(at, each) for at, each in enumerate(matchers) if each.patterns[0].fullmatch(path)]
        if hits:
            best = max(each.precision for _, each in hits)
            readings = {
                place: at
                for at, each in hits
                if each.precision == best
                for place in each.readings(path)
            }
            chosen = _chosen(list(readings), manifest)
            found.append((readings[chosen], path, chosen))
    return [place for _, _, place in sorted(found)]


def _chosen(readings: list[Place], manifest: Manifest) -> Place:
    """Decide where the application ends and the profile begins."""

    def evidence(place: Place) -> tuple[int, int, bool]:
        listed = [len(each) for each in place.owners if each in manifest.applications]
        declared = len(place.profile) * (place.profile in manifest.profiles)
        return max(listed, default=0), declared, is_profile(place.profile)

    best = max(map(evidence, readings))
    first, *others = (each for each in readings if evidence(each) == best)
    for other in others:
        if other.owners and first.owners and other.owners != first.owners:
            longer, shorter = sorted((first, other), key=lambda each: len(each.profile))
            if longer.profile == shorter.profile:
                advice = "keep one, with a list such as `app: [web, worker]`"
                raise InvalidInput(f"{first.path} matches two rules of {MANIFEST}: {advice}")
            raise ambiguous(first.path, longer.owners[0], shorter.owners[0], shorter.profile)
    return first
