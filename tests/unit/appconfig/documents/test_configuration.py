"""Layers, overrides, secrets and the digest."""

import json

import pytest
import yaml

from registry.appconfig.documents.configuration import merge
from registry.appconfig.documents.sources import Source
from registry.appconfig.documents.writer import properties, property_source
from registry.errors import InvalidInput
from support.inputs.documents import file, override, written


def assert_tree(sources: list[Source], expected: str) -> None:
    """Compares the order too."""
    assert json.dumps(json.loads(written(*sources))) == json.dumps(yaml.safe_load(expected))


@pytest.mark.parametrize(
    ("dialect", "lower", "higher", "expected"),
    [
        ("", "r: {z: 1, a: 2}", "r: {b: 3, z: 4}", "r: {z: 4, a: 2, b: 3}"),
        (
            "",
            "{a: {}, b: 1, c: {x: 1}}",
            "{c: 2, b: {x: 3}, a: {x: 4}}",
            "{a: {x: 4}, b: {x: 3}, c: 2}",
        ),
        (
            "",
            "{a: [1, 2], b: {x: 1}, c: {x: 1}}",
            "{a: [3], b: {}, c: }",
            "{a: [3], b: {x: 1}, c: }",
        ),
        ("", "db: {host: a}", "{db.host: b, example.com: c}", "{db: {host: b}, example.com: c}"),
        ("", "{a.b: 1, a: {b: 2}}", "a.b: 3", "{a.b: 3, a: {b: 2}}"),
        ("helm", "a: {b: 1}", "a.b: 2", "{a: {b: 1}, a.b: 2}"),
        ("helm", "{a: {x: 1}, b: {x: 1}}", "{a: , b: {x: }, c: }", "{b: {}, c: }"),
        (
            "dotnet",
            "A: {L: [{X: 1, Z: 2}, 3]}",
            "a: {l: [{x: 4}], M: 5}",
            "A: {L: [{X: 4, Z: 2}, 3], M: 5}",
        ),
        ("dotnet", "A: {B: 1}", "{'a:b': 2, 'a:C': 3}", "A: {B: 2, C: 3}"),
        ("dotnet", "A: [1, {B: 2}]", "{'a:1:b': 3, a: {'2': 4}}", "A: [1, {B: 3}, 4]"),
        ("spring", "a.b: {c: [1, 2]}", "a: {'b.c[0]': 3}", "a.b: {c: [3]}"),
        ("spring", "{a: {x: 1}, b: {x: 1}}", "{a: , b: 2}", "{a: {x: 1}, b: 2, b.x: 1}"),
        ("spring", "max-size: 1", "maxSize: 2", "{max-size: 2, maxSize: 2}"),
    ],
)
def test_a_layer_over_another(dialect: str, lower: str, higher: str, expected: str) -> None:
    assert_tree([file(lower, dialect=dialect), file(higher, dialect=dialect)], expected)


BASE = file("{db: {pool: 5, hosts: [a, {x.y: b}]}, example.com: {io/a.b: 1}}")
BASE_PROPERTIES = {
    "db.pool": "5",
    "db.hosts[0]": "a",
    "db.hosts[1].x.y": "b",
    "example.com.io/a.b": "1",
}


def test_properties_replace_a_whole_list() -> None:
    higher = file("db.hosts[0]=c\nexample.com.ttl=d", "properties")
    assert_tree([BASE, higher], "{db: {pool: 5, hosts: [c]}, example.com: {io/a.b: 1, ttl: d}}")


def test_yaml_over_properties_keeps_the_names_below_a_value() -> None:
    assert_tree([file("a=x\na.b=z", "properties"), file("a: w")], "{a: w, a.b: z}")


@pytest.mark.parametrize("name", [*BASE_PROPERTIES, "db.hosts[2]", "db.new", "new[0].a"])
def test_an_override_changes_one_name(name: str) -> None:
    assert properties(merge([BASE, override(name, "7")])) == BASE_PROPERTIES | {name: "7"}


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("db.hosts[3]", "1", r"from \[0\] to \[2\]"),
        ("db.hosts.first", "1", "takes an index"),
        ("db.pool", "{", "JSON is malformed"),
        pytest.param("a." * 70 + "a", "1", "more than 64 parts", id="deep"),
    ],
)
def test_an_impossible_override(name: str, value: str, reason: str) -> None:
    with pytest.raises(InvalidInput, match=reason):
        merge([BASE, override(name, value)])


@pytest.mark.parametrize(
    ("source", "name", "value"),
    [
        (BASE, "example.com.io/a.b", "1"),
        (BASE, "db.hosts[1].x.y", '"b"'),
        (BASE, "db", '{"pool": 5}'),
        (file("a: [0x10, True, 1.10, {1: x}]"), "a", '[16, true, 1.10, {"1": "x"}]'),
        (file("a.x=1\nb=2\na.z=3", "properties"), "a.x", "1"),
        (file("a=1", "env"), "a", '"1"'),
        (file("A: {B: [1]}", dialect="dotnet"), "a:b:0", "1"),
        (file("a: {max-size: 1}", dialect="spring"), "a.maxSize", "1"),
    ],
)
def test_an_override_that_equals_the_files_keeps_the_digest(
    source: Source, name: str, value: str
) -> None:
    assert merge([source, override(name, value)]).digest == merge([source]).digest
    assert merge([source, override(name, "9")]).digest != merge([source]).digest


def test_the_digest_covers_what_a_reader_can_see() -> None:
    texts = ["{a: 1, b: 2}", "{b: 2, a: 1}", "a.b: 1.1", "a.b: 1.10", "a.b: '1.1'", "a: {b: 1.1}"]
    assert len({merge([file(each)]).digest for each in texts}) == len(texts)
    assert (
        merge([file("a: 1 # one"), file("b = 2", "toml")]).digest == merge([file(texts[0])]).digest
    )


def test_only_the_id_of_a_secret_counts() -> None:
    base = file("all: [a, b]")
    old = override("all[1]", secret="old")
    hidden = merge([base, old, override("all[1]", secret="new")])
    revealed = merge([base, override("all[1]", '"pw"', secret="new")])
    assert hidden.digest == revealed.digest != merge([base, old]).digest
    assert hidden.secrets == revealed.secrets == {"new"}
    assert hidden.settings()["all"][:3] == (b'["a","<hidden>"]', "override", True)
    assert revealed.settings()["all"][:3] == (b'["a","pw"]', "override", True)


def test_an_override_with_a_mapping_replaces_a_scalar() -> None:
    assert written(file("db: x"), override("db", '{"h": 1}')) == '{"db":{"h":1}}'


def test_spring_gets_the_names_of_higher_files_first() -> None:
    files = [file(it, dialect="spring") for it in ("r: {a: 1, b: 1, z: 1}", "r: {c: 2, b: 2}")]
    found = property_source(merge([*files, Source(origin="set", name="r.z", value="3")]))
    assert list(json.loads(found)) == ["r.c", "r.b", "r.a", "r.z"]
