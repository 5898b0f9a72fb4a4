"""References in the values of a source that has switched them on.

    ${db.host}          another name of the same configuration, after merging
    ${db.port:-5432}    a default for a missing name
    $${                 a literal ${

A value that is only one reference has the type of its target. A secret has no references, because
an error about one would quote a part of the secret. For a value of `_shared`, a name does not exist
if its value contains a secret of the application. Otherwise the authors of `_shared` could put that
secret into a host name or a log format.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from registry.errors import InvalidInput
from registry.features.appconfig.documents.sources import Source
from registry.features.appconfig.documents.values import (
    Secret,
    Untyped,
    mapped,
    pack,
    secrets_in,
    text_of,
)

#: The length of a chain of references. Readable configurations need two or three.
CHAIN_MAX: Final = 32

_MARK: Final = re.compile(r"(\$\$\{|\$\{[^{}]*\}?)")


class Template(NamedTuple):
    """Text with references. It knows its source, since the items of a list may have several."""

    text: str
    source: Source


def with_templates(value: Any, source: Source) -> Any:
    if not source.has_references:
        return value
    return mapped(
        value, lambda it: Template(it, source) if isinstance(it, str) and "${" in it else it
    )


class Resolver:
    """Replaces the templates in the values of one configuration."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self._values = values
        self._resolved: dict[str, Any] = {}
        self._chain: list[str] = []
        self._lengths: dict[str, int] = {}  # of the longest chain from each name

    def resolve(self, name: str, value: Any) -> Any:
        """Return the value of `name` without templates. Raises `InvalidInput`."""
        self._chain.append(name)
        value = mapped(value, lambda it: self._expanded(it) if isinstance(it, Template) else it)
        self._chain.pop()
        return value

    def _expanded(self, template: Template) -> Any:
        parts = [
            self._replacement(text, template.source) if at % 2 else text
            for at, text in enumerate(_MARK.split(template.text))
            if text
        ]
        if len(parts) == 1:
            return parts[0]
        text = type(template.text)("".join(map(text_of, parts)))
        if not (secrets := list(secrets_in(parts))):
            return text
        return Secret(
            value=text,
            is_revealed=all(each.is_revealed for each in secrets),
            is_shared=all(each.is_shared for each in secrets),
            ids=frozenset().union(*(each.ids for each in secrets)),
            identity=hashlib.sha256(pack(parts)).hexdigest(),
        )

    def _replacement(self, mark: str, source: Source) -> Any:
        if mark == "$${":
            return "${"
        if not mark.endswith("}"):
            raise self._error(source, "has a reference that is not closed (write ${ as $${)")
        target, has_default, default = mark[2:-1].partition(":-")
        if not (target := target.strip()):
            raise self._error(source, "has an empty reference")
        if target.startswith("kv:"):
            raise self._error(source, "refers to a key: put the value into a file or a secret")
        name = target if target in self._values else target.replace("/", ".")
        reason = "does not exist"
        if name in self._values:
            value = self._target(name, source)
            if not source.is_shared or all(each.is_shared for each in secrets_in(value)):
                return value
            reason = "has a secret of the application: move the reference out of _shared"
        if not has_default:
            shown = re.sub(":.*", ":…", target, flags=re.DOTALL)  # Spring's default is a value
            raise self._error(source, f"refers to ${{{shown}}}, which {reason}")
        return Untyped(default)

    def _target(self, name: str, source: Source) -> Any:
        if name in self._chain:
            circle = " -> ".join([*self._chain[self._chain.index(name) :], name])
            raise self._error(source, f"has circular references: {circle}")
        if len(self._chain) + self._lengths.get(name, 1) > CHAIN_MAX:
            raise self._error(source, f"has references that are nested deeper than {CHAIN_MAX}")
        if name not in self._resolved:
            self._resolved[name] = self.resolve(name, self._values[name])
        user = self._chain[-1]
        self._lengths[user] = max(self._lengths.get(user, 1), 1 + self._lengths.get(name, 1))
        return self._resolved[name]

    def _error(self, source: Source, reason: str) -> InvalidInput:
        return InvalidInput(f"{self._chain[-1]} ({source.origin}) {reason}")
