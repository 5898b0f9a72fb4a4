"""References in values, and their replacement.

    ${db.host}              another name of the same configuration, after merging
    ${kv:team/smtp/host}    any key of the KV store
    ${db.port:-5432}        a default for a missing name or key
    $${                     a literal ${

Replacements may contain references too. A reference that cannot be resolved makes the whole
configuration fail, since an application must not start with an incomplete password.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from .layers import ConfigProblem, Value, normal_name

#: Maximum length of a chain of references. Readable configurations need two or three.
DEPTH_MAX = 32
#: Limits for values that double their length with each reference, and would fill the memory.
VALUE_CHARACTERS_MAX = 1024 * 1024
ALL_CHARACTERS_MAX = 16 * 1024 * 1024

KV = "kv:"

_MARK = re.compile(r"\$\$\{|\$\{([^{}]*)(\}?)")


def referenced_keys(text: str) -> set[str]:
    """Return the keys of the KV store that a value refers to."""
    found = set()
    for match in _MARK.finditer(text):
        name = (match[1] or "").partition(":-")[0].strip()
        if name.startswith(KV) and match[2]:
            found.add(name.removeprefix(KV))
    return found


class _Done(NamedTuple):
    text: str
    depth: int


class Expansion:
    """Resolves the references in all values.

    `stored` must contain every key that `referenced_keys` finds, including those in other keys;
    None stands for a missing key.
    """

    def __init__(
        self, values: Mapping[str, Value], stored: Mapping[str, str | None], separator: str
    ) -> None:
        self._values, self._stored, self._separator = values, stored, separator
        self._done: dict[str, _Done] = {}
        self._resolving: list[str] = []

    def all(self) -> dict[str, str]:
        """Return every name with its resolved text. Raises `ConfigProblem`."""
        total, result = 0, {}
        for name in self._values:
            result[name] = self._resolve(name).text
            total += len(result[name])
            if total > ALL_CHARACTERS_MAX:
                raise ConfigProblem(f"the values are longer than {ALL_CHARACTERS_MAX} characters")
        return result

    def _resolve(self, reference: str) -> _Done:
        """Return the resolved text of an existing name, or of a key if it begins with `kv:`."""
        if (done := self._done.get(reference)) is not None:
            return done
        if reference in self._resolving:
            circle = [*self._resolving[self._resolving.index(reference) :], reference]
            raise ConfigProblem(f"circular references: {' -> '.join(circle)}")
        self._resolving.append(reference)
        done = self._expand(reference, self._text_of(reference) or "")
        self._resolving.pop()
        self._done[reference] = done
        return done

    def _text_of(self, reference: str) -> str | None:
        if reference.startswith(KV):
            return self._stored[reference.removeprefix(KV)]
        value = self._values.get(reference)
        return None if value is None else value.text

    def _expand(self, reference: str, text: str) -> _Done:
        parts, depth, end, length = [], 0, 0, 0
        for match in _MARK.finditer(text):
            parts.append(text[end : match.start()])
            end = match.end()
            if match[1] is None:
                parts.append("${")
                continue
            if not match[2]:
                raise ConfigProblem(
                    f"{self._location(reference)}: a reference is not closed "
                    "(a plain ${ is written $${)"
                )
            replacement = self._replacement(reference, match[1])
            depth = max(depth, replacement.depth)
            length += len(replacement.text)
            parts.append(replacement.text)
            if depth >= DEPTH_MAX or len(self._resolving) > DEPTH_MAX:
                raise self._too_deep(reference)
            if length > VALUE_CHARACTERS_MAX:
                raise ConfigProblem(
                    f"{self._location(reference)}: longer than {VALUE_CHARACTERS_MAX} characters"
                )
        parts.append(text[end:])
        return _Done("".join(parts), depth + 1)

    def _replacement(self, reference: str, inside: str) -> _Done:
        name, has_default, default = inside.partition(":-")
        name = name.strip()
        if not name or name == KV:
            raise ConfigProblem(f"{self._location(reference)}: empty reference")
        if not name.startswith(KV):
            name = normal_name(name, self._separator)
        if self._text_of(name) is not None:
            if len(self._resolving) >= DEPTH_MAX and name not in self._resolving:
                raise self._too_deep(reference)
            return self._resolve(name)
        if has_default:
            return _Done(default, 0)
        raise ConfigProblem(
            f"{self._location(reference)} refers to ${{{inside}}}, which does not exist"
        )

    def _too_deep(self, reference: str) -> ConfigProblem:
        return ConfigProblem(
            f"{self._location(reference)}: references are nested deeper than {DEPTH_MAX}"
        )

    def _location(self, reference: str) -> str:
        if reference.startswith(KV):
            return reference
        return f"{reference} ({self._values[reference].key})"
