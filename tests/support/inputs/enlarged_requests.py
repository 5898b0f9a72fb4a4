"""Enlarges the fields of a valid request: those of its body, its parameters and its path.

The fields come from the operation's schema in the OpenAPI document, and from the request itself.
"""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple
from urllib.parse import parse_qs, quote, unquote, urlencode

from support.inputs.largest_requests import Schema, resolved

#: The way to a field, such as ("body", "Checks", 0, "Name") or ("query", "tag").
Place = tuple[str | int, ...]

#: The items of an enlarged list or map.
ITEMS = 200

#: Long and valid texts for the fields that have a language of their own, by the field's name.
_LANGUAGES = {
    "regexp": "(a*)" * 1000,
    "filter": " or ".join(f"Node == n{at}" for at in range(100)),
    "selector": " or ".join(f"value.a == n{at}" for at in range(400)),
    "rules": "".join(f'key "a{at}" {{ policy = "deny" }}\n' for at in range(400)),
}
#: Other texts, the longest first. The short ones are within the limit of a name.
_IN_URL = ("a" * 16_000, "a" * 1000)
_IN_BODY = ("${name.full}" * 2500, "a" * 30_000, "${name.full}" * 80, "a" * 1000)

_JSON_TYPES: dict[type, str] = {str: "string", list: "array", dict: "object"}


class Field(NamedTuple):
    place: Place
    values: tuple[Any, ...]  # large values to try, the most promising first


class Request(NamedTuple):
    method: str
    template: str  # the path as in the document, such as /v1/kv/{key}
    parts: dict[str, Any]  # "path", "query" and "body", as plain data

    @classmethod
    def of(cls, template: str, line: str, body: str) -> Request | None:
        """Return the request "METHOD URL" in its parts, or None if it has another path."""
        method, url = line.split(" ", 1)
        path, _, query = url.partition("?")
        if (found := re.fullmatch(re.sub(r"\{(\w+)\}", r"(?P<\1>.+)", template), path)) is None:
            return None
        parts = {
            "path": {name: unquote(text) for name, text in found.groupdict().items()},
            "query": parse_qs(query, keep_blank_values=True),
            "body": json.loads(body) if body.startswith(("{", "[")) else body,
        }
        return cls(method, template, parts)

    def encoded(self) -> tuple[str, str]:
        """Return "METHOD URL" and the body."""
        path = self.template.format_map({k: quote(v) for k, v in self.parts["path"].items()})
        body = self.parts["body"]
        line = f"{self.method} {path}?{urlencode(self.parts['query'], doseq=True)}"
        return line, body if isinstance(body, str) else json.dumps(body)

    def with_values(self, values: Mapping[Place, Any]) -> Request:
        """Return a copy with these values. In a list, only the first item is changed."""
        parts = self.parts
        for place in sorted(values, key=len):
            parts = _with_value(parts, place, values[place])
        return self._replace(parts=parts)


def fields_of(document: Schema, operation: Schema, request: Request) -> list[Field]:
    """Return each text, list and map that a request of this operation can have."""
    found: list[Field] = []
    for each in (resolved(document, it) for it in operation["parameters"]):
        place = each["in"], each["name"]
        if each["in"] == "path" and each["name"] in request.parts["path"]:
            found.append(_text(place))
        elif each["in"] == "query":
            found += _fields(document, each["schema"], place, None)
    for media, content in operation.get("requestBody", {}).get("content", {}).items():
        if media == "application/json":
            found += _fields(document, content["schema"], ("body",), request.parts["body"])
        else:
            found.append(Field(("body",), (_LANGUAGES["rules"],)))
    return found


def _fields(document: Schema, schema: Schema, place: Place, given: Any) -> Iterator[Field]:
    schema = resolved(document, schema)
    for choice in (*schema.get("oneOf", ()), *schema.get("anyOf", ()))[:1]:
        schema = resolved(document, choice)
    kind = schema.get("type") or _JSON_TYPES.get(type(given))
    if kind == "string" and not schema.keys() & {"enum", "pattern"}:  # those take no filler
        yield _text(place)
    elif kind == "array":
        items = resolved(document, schema.get("items", {}))
        first: Any = given[0] if given else {} if items.get("type") == "object" else "a"
        many = [f"{first}{at}" if isinstance(first, str) else first for at in range(ITEMS)]
        yield Field(place, (many, many[: ITEMS // 4]))
        yield from _fields(document, items, (*place, 0), first)
    elif kind == "object":
        members = {name: {} for name in given or ()} | schema.get("properties", {})
        if "properties" not in schema:
            maps = ({f"k{at}": "a" for at in range(count)} for count in (ITEMS, ITEMS // 4))
            yield Field(place, tuple((given or {}) | each for each in maps))
            members["k0"] = {"type": "string"}
        for name, member in members.items():
            if place.count(name) < 2:  # a service may contain a service, without end
                yield from _fields(document, member, (*place, name), (given or {}).get(name))


def _text(place: Place) -> Field:
    if language := _LANGUAGES.get(str(place[-1]).lower()):
        return Field(place, (language,))
    return Field(place, _IN_BODY if place[0] == "body" else _IN_URL)


def _with_value(old: Any, place: Place, value: Any) -> Any:
    if not place:
        return value
    first, rest = place[0], place[1:]
    if isinstance(first, int):
        items = old if isinstance(old, list) and old else [None]
        return [_with_value(items[0], rest, value), *items[1:]]
    members = old if isinstance(old, dict) else {}
    return members | {first: _with_value(members.get(first), rest, value)}
