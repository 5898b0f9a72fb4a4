"""Schemas judge the merged result, and overrides get a type."""

import json
from typing import Any

import pytest

from registry.appconfig.documents.configuration import merge
from registry.appconfig.documents.schema_violations import mismatches
from registry.appconfig.documents.sources import Source
from registry.appconfig.documents.typed_values import typed_value
from registry.errors import InvalidInput
from support.inputs.documents import file, override

INTEGER = {"type": "integer"}
BOOLEAN = {"type": "boolean"}
OPTIONAL = {"anyOf": [{"type": "null"}, {"properties": {"b": INTEGER}, "required": ["b"]}]}


def schema_of(rule: Any) -> bytes:
    return json.dumps({"properties": {"a": {"$ref": "#/$defs/a"}}, "$defs": {"a": rule}}).encode()


@pytest.mark.parametrize(
    ("rule", "source", "is_valid"),
    [
        (INTEGER, file("a: hunter2"), False),
        (INTEGER, file("a: '1'"), False),
        (INTEGER, file("a=1", "properties"), True),
        (INTEGER | {"minimum": 2}, file("a=1", "properties"), False),
        ({"type": "string"}, file("a=1", "properties"), True),
        (BOOLEAN, file("a=True", "env"), True),
        ({"items": INTEGER}, file("a[0]=1", "properties"), True),
        ({"additionalProperties": INTEGER}, file("a.404=1", "properties"), True),
        ({"type": "number", "maximum": 1.1}, file("a: 1.10"), True),
        (OPTIONAL, file("a.b=1", "properties"), True),
        (OPTIONAL, override("a.b", secret="s"), True),
        (OPTIONAL, override("a.c", secret="s"), False),
        (INTEGER, override("a", secret="s"), True),
        (INTEGER, override("a", "1", secret="s"), True),
        (INTEGER, override("a", '"1"', secret="s"), False),
        (INTEGER, override("a", '"hunter2"', secret="s"), False),
        ({"additionalProperties": INTEGER}, override("a", '{"hunter2": ""}', secret="s"), False),
    ],
)
def test_violations(rule: Any, source: Source, is_valid: bool) -> None:
    found = mismatches({"s": schema_of(rule)}, merge([source]))
    assert [error.text[:24] for error in found] == (
        [] if is_valid else ["does not match s: at /a:"]
    )
    assert "hunter2" not in str(found)


@pytest.mark.parametrize("schema", [b"", b"{", b"\xff", b'{"type": 1}', b'{"$ref": "file:///a"}'])
def test_an_invalid_schema(schema: bytes) -> None:
    (error,) = mismatches({"s": schema}, merge([]))
    assert error.text.startswith("s is not a schema: ")


@pytest.mark.parametrize(
    ("source", "text", "expected"),
    [
        (file("a: x"), "1", '"1"'),
        (file("a: true"), "no", "false"),
        (file("a: x"), "false", '"false"'),
        (file("a: 1"), "1.10", "1.10"),
        (file("a: [x]"), "[b, 1]", '["b",1]'),
        (file(""), "50", "50"),
        (file(""), "no", '"no"'),
        (file(""), "", '""'),
        (file(""), "{name}", '"{name}"'),
        (file(""), "[::1]", '"[::1]"'),
        (file(""), '["b"]', '["b"]'),
        (file(""), "a: b # c", '"a: b # c"'),
    ],
)
def test_the_type_of_an_override(source: Source, text: str, expected: str) -> None:
    assert typed_value(text, "a", merge([source])) == expected


def test_a_misspelled_boolean_does_not_become_text() -> None:
    with pytest.raises(InvalidInput, match="is a boolean"):
        typed_value("flase", "a[0].dark", merge([file("a: [{dark: true}]")]))
