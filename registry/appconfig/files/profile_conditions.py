"""Evaluates Spring's profile conditions and profile groups.

When a file is released, an expression such as `prod & (eu | !us)` is expanded into simple
alternatives: `prod & eu` and `prod & !us`. Serving the file then needs no expression parser, and
read access to each alternative is checked against a single profile.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple, override

from registry.appconfig.documents.sources import ON_PROFILE
from registry.appconfig.documents.values import Dialect
from registry.appconfig.files.profile_selection import is_name, validate_name
from registry.errors import InvalidInput

ALTERNATIVES_MAX: Final = 64
TOKENS_MAX: Final = 100
GROUP_MEMBERS_MAX: Final = 200  # the total over all profile groups of an application

_CONDITION: Final = re.compile(rf"{ON_PROFILE.pattern}|spring\.profiles(?:\[\d+\])?", re.IGNORECASE)
_PLATFORM: Final = re.compile(r"spring\.config\.activate\.on[-_]?cloud[-_]?platform", re.IGNORECASE)
_GROUP: Final = re.compile(r"spring\.profiles\.(?:include|group\.([^\[]+))(?:\[\d+\])?")


class Condition(NamedTuple):
    needs: tuple[str, ...] = ()
    unless: tuple[str, ...] = ()

    @override
    def __str__(self) -> str:
        return " & ".join([*self.needs, *(f"!{each}" for each in self.unless)])


ALWAYS: Final = (Condition(),)


def conditions_of(properties: Mapping[str, str]) -> tuple[Condition, ...]:
    """Return the alternative conditions under which a document applies. Raises `InvalidInput`."""
    if any(_PLATFORM.fullmatch(name) for name in properties):
        return ()
    found: list[Condition] = []
    for name in filter(_CONDITION.fullmatch, properties):
        for text in _items(properties[name]):
            found += _alternatives(text)
            _validate_count(len(found))
    return tuple(dict.fromkeys(found)) or ALWAYS


def without_conditions(tree: dict[str, Any], dialect: Dialect, prefix: str = "") -> dict[str, Any]:
    """Remove the profile conditions from a document.

    Documents in Spring's dialect keep `on-profile`, because Spring's client receives that setting.
    Merging removes it later.
    """
    found = {}
    for key, value in tree.items():
        name = prefix + key
        if isinstance(value, dict) and value:
            if rest := without_conditions(value, dialect, f"{name}."):
                found[key] = rest
        elif not _CONDITION.fullmatch(name) or (dialect == "spring" and ON_PROFILE.fullmatch(name)):
            found[key] = value
    return found


def _items(text: str) -> list[str]:
    return [each.strip() for each in text.split(",") if each.strip()]


def _validate_count(count: int) -> None:
    if count > ALTERNATIVES_MAX:
        raise InvalidInput(f"a document has over {ALTERNATIVES_MAX} sets of profiles: split it")


def _alternatives(text: str) -> list[Condition]:
    tokens = re.findall(r"[()&|!]|[^()&|!\s]+", f"({text})")[::-1]
    if len(tokens) > TOKENS_MAX:
        raise InvalidInput("a profile expression is too long: split the document")
    try:
        found = _operand(tokens, is_negated=False)
    except IndexError:
        found = []
    if tokens or not found:
        raise InvalidInput(f"{text[:100]!r} is no profile expression: write it as a & (b | !c)")
    return found


def _operand(tokens: list[str], is_negated: bool) -> list[Condition]:
    """Parse one operand of a profile expression, and return its alternatives; [] if malformed.

    `tokens` is in reverse order, and the operand's tokens are popped from it.
    """
    token = tokens.pop()
    if token == "!":
        return _operand(tokens, not is_negated)
    if token in {"&", "|", ")"}:
        return []
    if token != "(":
        validate_name(token)
        return [Condition(unless=(token,)) if is_negated else Condition(needs=(token,))]
    found = _operand(tokens, is_negated)
    operator = tokens[-1]
    while found and (token := tokens.pop()) != ")":
        other = _operand(tokens, is_negated)
        if not other or token != operator or token not in {"&", "|"}:
            return []  # like Spring, we refuse to mix & and | without parentheses
        if (token == "&") == is_negated:
            found += other
        else:
            found = [
                Condition(a.needs + b.needs, a.unless + b.unless) for a in found for b in other
            ]
        _validate_count(len(found))
    return found


def groups_of(properties: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the members of each `spring.profiles.group.NAME`, by NAME.

    The profiles of `spring.profiles.include` are returned as the group "".
    """
    found: dict[str, list[str]] = {}
    for match in filter(None, map(_GROUP.fullmatch, properties)):
        if not match[1] or is_name(match[1]):
            found.setdefault(match[1] or "", []).extend(
                filter(is_name, _items(properties[match[0]]))
            )
    return found


def joined_groups(documents: Iterable[Mapping[str, list[str]]]) -> dict[str, tuple[str, ...]]:
    """Return the profiles that each group activates, directly or through other groups.

    `documents` is ordered by precedence, the lowest first.
    """
    direct: dict[str, list[str]] = {}
    for groups in documents:
        direct |= {**groups, "": groups.get("", []) + direct.get("", [])}
    found = {}
    count = 0
    for group in filter(direct.get, direct):
        members = {group: None}
        waiting = direct[group][::-1]
        while waiting:
            if (name := waiting.pop()) not in members:
                members[name] = None
                waiting += direct.get(name, [])[::-1]
        found[group] = tuple(members)[1:]
        if (count := count + len(members)) > GROUP_MEMBERS_MAX:
            raise InvalidInput(f"its groups have over {GROUP_MEMBERS_MAX} profiles: use fewer")
    return found
