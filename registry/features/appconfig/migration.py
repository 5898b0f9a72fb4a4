"""Turns the keys in which version 1.0 kept configurations into files, overrides and secrets.

Only `registry release migrate` uses it; no agent does. `registry/docs/from-1.0.md` has the rules.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from registry.errors import InvalidInput
from registry.features.appconfig.documents.json_format import guessed, read_json
from registry.features.appconfig.documents.merging import merge
from registry.features.appconfig.documents.names import Leaf, leaves_of, name_of, tree_of
from registry.features.appconfig.documents.parsing import Document, format_of, parse, reading
from registry.features.appconfig.documents.sources import Source, Style
from registry.features.appconfig.documents.values import Untyped, json_of, mapped, text_of
from registry.features.appconfig.documents.writing import write
from registry.features.appconfig.files.content import MANIFEST, SHARED, validate_name
from registry.features.appconfig.store.revisions import Scope
from registry.plugins.migration import Key

_LAYER: Final = re.compile(
    r"config/(?!_schemas/|_shared/instance/)([^/,]+)/"
    r"(?:default|profile/([^/]+)|instance/([^/]+))/(.*)",
    re.DOTALL,
)
_DOCUMENT: Final = re.compile(r"[^/]*\.(?:ya?ml|json|toml|properties)")
_KEY_REFERENCE: Final = re.compile(r"\$\$\{|\$\{\s*kv:([^{}]*?)\s*(?::-([^{}]*))?\}")
_JSON_FLAGS: Final = 1785950062

_MANIFEST: Final = b"layout: folders\nreferences: true\nknown_profiles_only: true\n"
_RULE_FOR_TEXTS: Final = b'files:\n  - path: "{app}/{profile}.properties"\n'


class _Secret(NamedTuple):
    value: Any


class Migration:
    """The release that has the configurations in `keys`, or those of the applications in `only`.

    `find` returns a key that a value refers to. Raises `InvalidInput`.
    """

    def __init__(
        self, keys: Mapping[str, Key], find: Callable[[str], Key | None], only: Iterable[str] = ()
    ) -> None:
        self.files: dict[str, bytes] = {MANIFEST: _MANIFEST}
        self.assignments: list[dict[str, Any]] = []
        self.notes: list[str] = []
        self._keys, self._find = keys, find
        self._layers: dict[Scope, dict[str, Leaf]] = defaultdict(dict)
        self._read(set(only))
        # A secret overrides all files, so the other profiles' values of its name must do so too.
        self._secret_names = {
            (scope.owner, name)
            for scope, layer in self._layers.items()
            for name, (_, value) in layer.items()
            if type(value) is _Secret and not scope.instance
        }
        for scope in sorted(self._layers):
            self._write(scope)

    def _read(self, only: set[str]) -> None:
        matches = filter(None, map(_LAYER.fullmatch, self._keys))
        for match in sorted(matches, key=lambda it: not _DOCUMENT.fullmatch(it[4])):  # keys win
            scope = Scope(*match.groups("")[:3])
            is_wanted = not only or scope.owner in only
            if is_wanted and f"config/{scope.owner}/default/_ignore" not in self._keys:
                try:
                    with reading():
                        self._add(scope, match[4], self._keys[match[0]])
                except InvalidInput as error:
                    raise InvalidInput(f"the key {match[0]}: {error}") from None
        if self._schema(SHARED) and (not only or SHARED in only):
            self._layers.setdefault(Scope(SHARED), {})
        if missing := only - {scope.owner for scope in self._layers}:
            raise InvalidInput(f"config/{min(missing)}/ has no configuration of version 1.0")
        if not self._layers:
            raise InvalidInput("config/ has no configuration of version 1.0")

    def _add(self, scope: Scope, rest: str, key: Key) -> None:
        for name in filter(None, scope[:2]):
            validate_name(name)
        if scope.profile in ("default", "schema"):
            raise InvalidInput("no file can have the name of this profile: rename it")
        self._layers.setdefault(Scope(scope.owner), {})
        layer = self._layers[scope]
        for path, value in _leaves(rest, key):
            name = name_of(path)
            copied = mapped(value, partial(self._without_keys, scope, name, value))
            layer[name] = layer.get(name, (path,))[0], copied

    def _without_keys(self, scope: Scope, name: str, whole: Any, text: Any) -> Any:
        """Replace each `${kv:…}` in a part of the value `whole` by what the key has now."""

        def replacement(match: re.Match[str]) -> Any:
            if match[1] is None:
                return match[0]
            where = f"{name} of {scope.owner} ({scope.label})"
            self.notes.append(f"{where} no longer follows the key {match[1]}")
            if (key := self._find(match[1])) is None:
                if match[2] is None:
                    raise InvalidInput(f"it refers to {match[1]}, which does not exist")
                return Untyped(match[2])
            if not key.is_secret:
                return mapped(_value(key), _escaped)
            if match[0] == whole:
                return _Secret(_value(key))
            added = "kv_" + re.sub(r"[^a-zA-Z0-9]", _spelled, match[1])
            self._layers[scope][added] = (added,), _Secret(_value(key))
            self.notes.append(f"{where} refers to the new secret {added}")
            return f"${{{added}}}"

        if not isinstance(text, str):
            return text
        if match := _KEY_REFERENCE.fullmatch(text):
            return replacement(match)
        return type(text)(_KEY_REFERENCE.sub(lambda it: text_of(replacement(it)), text))

    def _schema(self, owner: str) -> Key | None:
        return self._keys.get(f"config/{owner}/schema.json")

    def _write(self, scope: Scope) -> None:
        typed, untyped = [], {}
        for name, (path, value) in sorted(self._layers[scope].items()):
            if scope.instance or (scope.owner, name) in self._secret_names:
                self._assign(scope, name, value)
            elif guessed(value) is not value and not re.search(r"[.\[]", "".join(path)):
                untyped[name] = str(value)  # a schema and `typed` may read it as a number
            else:
                typed.append((path, mapped(value, _plain)))
        stem = f"{scope.owner}/{scope.label}"
        if not scope.instance:
            self.files[f"{stem}.yaml"] = _file("yaml", tree_of(typed))
        if untyped:
            self.files[MANIFEST] = _MANIFEST + _RULE_FOR_TEXTS
            self.files[f"{stem}.properties"] = _file("properties", untyped)
        if schema := self._schema(scope.owner):
            self.files[f"{scope.owner}/schema.json"] = schema.data

    def _assign(self, scope: Scope, name: str, value: Any) -> None:
        if is_secret := type(value) is _Secret:
            value = value.value
        kind, text = "json", json_of(value).decode()
        if guessed(value) is not value and (self._schema(scope.owner) or self._schema(SHARED)):
            kind, text = "", str(value)
        self.assignments.append(
            dict(zip(("Application", "Profile", "Instance"), scope, strict=True))
            | {"Name": name, "Value": text, "Type": kind, "Secret": is_secret}
        )
        what = "a secret" if is_secret else "an override"
        self.notes.append(f"{name} of {scope.owner} ({scope.label}) is {what}, and in no file")


def _leaves(rest: str, key: Key) -> Iterator[Leaf]:
    """The values that a key sets. `rest` follows the prefix of its layer."""
    if not (path := _words(rest)) or rest.endswith("/"):
        return  # the key of a folder
    if key.is_secret:
        yield path, _Secret(_value(key))
    elif not _DOCUMENT.fullmatch(rest):
        yield from leaves_of({path[-1]: _value(key)}, path[:-1])
    elif (document := parse(key.data, format_of(rest) or "")[0]).format == "properties":
        yield from ((_words(name), Untyped(text)) for name, text in document.tree.items())
    else:
        yield from leaves_of(document.tree)


def _value(key: Key) -> Any:
    text = key.data.decode()
    return read_json(text) if key.flags == _JSON_FLAGS else Untyped(text)


def _words(name: str) -> tuple[str, ...]:
    return tuple(re.findall(r"[^./]+", name))


def _spelled(character: re.Match[str]) -> str:
    """Different keys must not get the same name."""
    return "_" if character[0] == "/" else f"-{ord(character[0]):x}-"


def _escaped(value: Any) -> Any:
    return type(value)(value.replace("${", "$${")) if isinstance(value, str) else value


def _plain(value: Any) -> Any:
    return str(value) if isinstance(value, Untyped) else value


def _file(format: str, tree: dict[str, Any]) -> bytes:
    source = Source(origin="", document=Document(format, "", tree).encode())
    return write(merge([source]), Style(format=format))
