"""One mapping of a configuration, and the separator in the names of variables."""

import json

import pytest

from registry.appconfig.documents.configuration import merge
from registry.appconfig.documents.sources import Style
from registry.appconfig.documents.writer import environment, write
from registry.errors import InvalidInput
from support.inputs.documents import file, override


def subtree(name, *sources, **style):
    return json.loads(write(merge(sources).subtree(name), Style(**style)))


@pytest.mark.parametrize(
    ("name", "source", "expected"),
    [
        ("a", file("a: {b: {c: 1}, d: [2]}\nab: {c: 3}"), {"b": {"c": 1}, "d": [2]}),
        ("a.b", file("a: {b: {c: 1}, d: 2}"), {"c": 1}),
        ("a", file("a: {}"), {}),
        ("a", file("a:"), {}),
        ("a", file("a.b: 1\na: {c: 2}"), {"b": 1, "c": 2}),
        ("x.example.com", file("x: {example.com: {a.b: 1}}"), {"a.b": 1}),
        ("a", file("a: !tag {b: 1}"), {"b": 1}),
        ("a", file("a=0\na.b=1\na.c[0]=2", "properties"), {"b": "1", "c": ["2"]}),
        ("a.b", override("a", '{"b": {"c": 1}, "d": 2}', secret="s"), {"c": 1}),
        ("a.b", override("a", secret="s"), {"a": "<hidden>"}),
        ("logging:level", file('{"Logging": {"Level": {"A": 1}}}', "json", "dotnet"), {"A": 1}),
        ("a", file("a.b: 1\na: {c: 2}", "yaml", "helm"), {"c": 2}),
        ("a.b", file("a.b.c: 1\na: {b.d: 2}", "yaml", "spring"), {"c": 1, "d": 2}),
    ],
)
def test_the_values_of_a_subtree(name, source, expected):
    assert subtree(name, source) == expected


@pytest.mark.parametrize("name", ["n", "no", "list", "list[0]", "a.", ".a", "A"])
def test_only_a_mapping_is_a_subtree(name):
    with pytest.raises(InvalidInput, match="cannot read the subtree"):
        subtree(name, file("n: 0\nlist: [{a: 1}]\na: {b: 1}"))


def test_references_keep_their_full_names():
    source = file("host: h\ndb: {host: d, url: '${host}/${db.host}'}")
    assert subtree("db", source, expands=True)["url"] == "h/d"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        (
            file("db: {pool: {max-size: 5}, a_b: [1]}"),
            {"DB__POOL__MAX_SIZE": "5", "DB__A_B": "[1]"},
        ),
        (file("db.max_size=5", "properties"), {"DB__MAX_SIZE": "5"}),
        (file("a: {b_c: 1, b: {c: 2}}"), {"A__B_C": "1", "A__B__C": "2"}),
        (file("db_host=a", "env"), {"db_host": "a"}),
        (file("a.b: [1]", "yaml", "spring"), {"A__B__0": "1"}),
    ],
)
def test_a_separator_stands_only_between_levels(source, expected):
    assert environment(merge([source]), separator="__") == expected
