"""Layers, references, schemas, formats and the judgement of changes, without a server."""

from __future__ import annotations

import json
import shlex
from itertools import pairwise
from typing import Any

import pytest
import yaml

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.acl.rules import parse_rules
from registry.errors import PermissionDenied
from registry.features.appconfig.layers import judging
from registry.features.appconfig.layers.formats import FORMATS, Style, Unwritable
from registry.features.appconfig.layers.judging import Comparison, judge
from registry.features.appconfig.layers.keys import JSON_FLAGS, Changes, MappedKeys, Stored
from registry.features.appconfig.layers.layout import Selection
from registry.features.appconfig.layers.references import DEPTH_MAX, KEYS_MAX
from registry.features.appconfig.layers.resolving import Configuration, Resolver
from registry.features.appconfig.layers.schema_costs import InvalidSchema
from registry.features.appconfig.layers.schemas import Schema
from support.access.guarded import rules

SECRET = Stored(b"", is_secret=True)

#: Keys below `config/`, or anywhere if they start with a slash. None deletes a key or a tree.
Tree = dict[str, Any]


def stored(tree: Tree) -> dict[bytes, Any]:
    return {
        (key[1:] if key[0] == "/" else f"config/{key}").encode(): (
            Stored(value.encode()) if isinstance(value, str) else value
        )
        for key, value in tree.items()
    }


def in_web(values: Tree) -> Tree:
    return {key if key[0] == "/" else f"web/default/{key}": each for key, each in values.items()}


def resolved(tree: Tree, *profiles: str, instance: str = "") -> Configuration:
    return Resolver(MappedKeys(stored(tree))).configuration(Selection("web", profiles, instance))


def written(values: Tree, name: str = "json", **style: bool) -> str:
    configuration = resolved(in_web(values))
    assert not configuration.problems
    return FORMATS[name].write(configuration.settings, Style(name, **style), lambda: None).decode()


# Layers


def test_layers_are_ordered_from_lowest_to_highest() -> None:
    layers = Selection.parse("web", ["prod,eu", "prod"], "web-1").layers
    assert [each.prefix.decode() for each in layers] == [
        "config/_shared/default/",
        "config/_shared/profile/prod/",
        "config/_shared/profile/eu/",
        "config/web/default/",
        "config/web/profile/prod/",
        "config/web/profile/eu/",
        "config/web/instance/web-1/",
    ]


def test_each_name_comes_from_its_highest_layer() -> None:
    tree = {
        "_shared/default/db/port": "1",
        "web/default/app.yaml": "db: {host: a, user: b, port: 2}\nlabels:\nhosts: [a, b]",
        "web/default/db.user": "c",
        "web/default/empty/": "",
        "web/profile/prod/app.json": '{"db.host": "d", "labels": {"a.b/c": true}, "hosts": ["c"]}',
    }
    settings = resolved(tree, "prod").settings
    assert {each.path: (each.value, each.key[11:]) for each in settings.values()} == {
        ("db", "host"): ("d", b"profile/prod/app.json"),
        ("db", "port"): (2, b"default/app.yaml"),
        ("db", "user"): ("c", b"default/db.user"),
        ("hosts",): (["c"], b"profile/prod/app.json"),
        ("labels", "a.b/c"): (True, b"profile/prod/app.json"),
    }


def test_references() -> None:
    values = {
        "/smtp/host": "mail.${domain}",
        "a.b": Stored(b"1", JSON_FLAGS),
        "chain": "<${url}>",
        "default": "${no.such:-5432} ${kv:none:-}|${domain:-unused}",
        "domain": "example.net",
        "list": Stored(b'["${a.b}", {"x": "${domain}!"}]', JSON_FLAGS),
        "mail": "smtp://${kv:smtp/host}:25",
        "plain": "$${not} $ {} }${a.b}",
        "secret": Stored(b"${x", is_secret=True),
        "typed": "${a/b}",
        "url": "https://${ domain }/",
    }
    assert json.loads(written(values, is_flat=True)) == {
        "a.b": 1,
        "chain": "<https://example.net/>",
        "default": "5432 |example.net",
        "domain": "example.net",
        "list": [1, {"x": "example.net!"}],
        "mail": "smtp://mail.${domain}:25",
        "plain": "${not} $ {} }1",
        "secret": "${x",
        "typed": 1,
        "url": "https://example.net/",
    }


def test_a_value_that_contains_a_secret_is_a_secret() -> None:
    settings = resolved(in_web({"a": "x${b}", "b": "${kv:s}", "c": "1", "/s": SECRET})).settings
    assert [(each.is_secret, each.is_known) for each in settings.values()] == [
        *[(True, False)] * 2,
        (False, True),
    ]


def chain(length: int, *, backwards: bool = False) -> Tree:
    names = sorted((f"k{number:03}" for number in range(length)), reverse=backwards)
    return {names[0]: "end"} | {name: f"${{{other}}}" for other, name in pairwise(names)}


DOUBLING = {"k00": "x" * 1000} | {f"k{n + 1:02}": f"${{k{n:02}}}" * 2 for n in range(30)}


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"a": "${b}"}, "a (config/web/default/a) refers to ${b}, which does not exist"),
        ({"a": "x${kv:gone}"}, "refers to ${kv:gone}, which does not exist"),
        ({"a": "${b}", "b": "${c}", "c": "-${b}"}, "circular references: b -> c -> b"),
        ({"a.yaml": "n" * 600 + ": {a: 1}"}, "a name has more than 512 characters"),
        ({"a.yaml": f"a: &a [{'1,' * 99}]\nb: [{'*a,' * 99}]"}, "its aliases repeat too much"),
        ({"a.json": r'{"a": "${kv:x\/y}"}'}, "without escapes"),
        ({"a": "${b${c}}"}, "not closed"),
        ({"a": "${kv:}"}, "an empty reference"),
        (chain(DEPTH_MAX + 1), "nested deeper"),
        (chain(DEPTH_MAX + 1, backwards=True), "nested deeper"),
        (DOUBLING, "longer than"),
        ({f"k{n:03}": f"${{kv:{n}:-}}" for n in range(KEYS_MAX + 2)}, "more than 256"),
        ({"a.b": "", "a/b": ""}, "default/a.b and config/web/default/a/b both set a.b"),
        ({"a": Stored(b"\xff")}, "not UTF-8"),
        ({".": ""}, "a name must have 1 to 64 words"),
        ({"a.yaml": "a: ["}, "a.yaml cannot be read: YAML is malformed"),
        ({"a.yaml": SECRET}, "a document cannot be a secret"),
    ],
)
def test_problems(values: Tree, reason: str) -> None:
    assert reason in resolved(in_web(values)).problems[0].text


@pytest.mark.parametrize("backwards", [False, True])
def test_the_longest_chain_of_references(backwards: bool) -> None:
    assert set(json.loads(written(chain(DEPTH_MAX, backwards=backwards))).values()) == {"end"}


# Formats


def test_text_stays_text_unless_types_are_guessed() -> None:
    texts = {"a": "5", "b": "true", "c": "[1]", "d": '"x"', "e": "1.2.3", "f": "[" * 5000, "g": ""}
    values = {**texts, "h.yaml": "h: '5'"}
    assert json.loads(written(values)) == {**texts, "h": "5"}
    guessed = json.loads(written(values, guesses_types=True))
    assert guessed == {**texts, "a": 5, "b": True, "c": [1], "h": "5"}


def test_yaml() -> None:
    texts = {"on": "no", "date": "2020-01-01", "lines": "a\nb\n", "odd": "\x07: #", "v": "1.10"}
    assert yaml.safe_load(written(texts, "yaml")) == texts


def test_properties() -> None:
    texts = {"a b:c": " x", "a\\=": "", "lines": "1\n2\t", "name": "ü𝄞", "x.toml": "y = true"}
    assert written(texts, "properties").splitlines() == [
        r"a\ b\:c=\ x",
        r"a\\\==",
        r"lines=1\n2\t",
        r"name=\u00fc\ud834\udd1e",
        "y=true",
    ]


def test_variables() -> None:
    text = written({"9-lives": "two\nlines", "db/url": "a b'c", "x.yaml": "y: [1]"}, "env")
    assert shlex.split(text) == ["_9_LIVES=two\nlines", "DB_URL=a b'c", "Y=[1]"]


@pytest.mark.parametrize(
    ("values", "name", "reason"),
    [
        ({"db": "x", "db.a.host": "y"}, "json", "no name can be below it; use flat"),
        ({"a.b": "", "a-b": ""}, "env", "a-b and a.b both map to the variable A_B"),
        ({"a": "\0"}, "env", "a has a zero byte"),
    ],
)
def test_names_that_a_format_cannot_represent(values: Tree, name: str, reason: str) -> None:
    with pytest.raises(Unwritable, match=reason):
        written(values, name)


# Schemas

DIGITS = {"contentMediaType": "text/plain", "pattern": "^[0-9]+$"}


@pytest.mark.parametrize(
    ("document", "value", "errors"),
    [
        (True, b"not JSON", []),
        ({}, b"", ["it is empty, and must be JSON"]),
        ({"required": ["port"]}, b"{}", ['"port" is a required property']),
        (
            {"properties": {"a/b~": {"items": {"maxLength": 2}}}},
            b'{"a/b~": ["ab", "abc"]}',
            ["at /a~1b~0/1: the value is longer than 2 characters"],
        ),
        ({"format": "ipv4"}, b'"10.0.0"', ['the value is not a "ipv4"']),
        (DIGITS, b"0123", []),
        (DIGITS, b"12a", ['the value does not match "^[0-9]+$"']),
        (DIGITS, b"\xff", ["it is not UTF-8 text"]),
    ],
)
def test_errors_in_one_value(document: Any, value: bytes, errors: list[str]) -> None:
    assert Schema(Stored(json.dumps(document).encode())).value_errors(value) == errors


@pytest.mark.parametrize(
    "text", ["", "[]", '{"type": 1}', '{"$ref": "http://127.0.0.1:1/"}', '{"pattern": "(?=a)"}']
)
def test_invalid_schemas(text: str) -> None:
    with pytest.raises(InvalidSchema):
        Schema(Stored(text.encode()))


def doubling_schema(levels: int) -> Stored:
    parts = {str(n): {"allOf": [{"$ref": f"#/$defs/{n + 1}"}] * 2} for n in range(levels)}
    document = {"$ref": "#/$defs/0", "$defs": parts | {str(levels): {"type": "integer"}}}
    return Stored(json.dumps(document).encode())


def test_no_schema_takes_exponential_time() -> None:
    assert Schema(doubling_schema(3)).value_errors(b"1") == []
    for each in (doubling_schema(18), Stored(b'{"items": {"$ref": "#"}}')):
        with pytest.raises(InvalidSchema, match="recursive, or too large"):
            Schema(each)


@pytest.mark.parametrize(
    ("document", "value"),
    [
        ({"items": {"allOf": [{"type": "string"}] * 100}}, [1] * 500),
        ({"required": [f"a{n}" for n in range(200)]}, {f"b{n}": 1 for n in range(5000)}),
        ({"dependentRequired": {"b0": list(map(str, range(600)))}}, {"b0": [1] * 1000}),
        ({"pattern": "[ab]*a[ab]{1000}c"}, "ab" * 10_000),
        ({"patternProperties": {"([ab]{40}){40}": True}}, {"ab" * 1000: 1}),
        ({"items": {"enum": ["x" * 400_000]}}, [1] * 400),
        ({"additionalProperties": {"items": False}}, {"n" * 400_000: [1] * 400}),
    ],
    ids=["keywords", "required", "dependent", "pattern", "names", "enum", "path"],
)
def test_a_validation_that_would_stop_the_leader_is_not_begun(document: Any, value: Any) -> None:
    schema = Schema(Stored(json.dumps(document).encode()))
    (error,) = schema.value_errors(json.dumps(value).encode())
    assert "would take too long" in error


def test_the_largest_release_can_have_a_strict_schema() -> None:
    group = {f"k{n}": 1 for n in range(100)}
    number = {"type": "integer", "minimum": 0, "description": "a number"}
    strict = {"properties": dict.fromkeys(group, number), "required": list(group)}
    document = {"additionalProperties": strict | {"additionalProperties": False}}
    schema = Schema(Stored(json.dumps(document).encode()))
    assert not schema.value_errors(json.dumps(dict.fromkeys(group, group)).encode())


# Judging

PORT = json.dumps({"required": ["port"], "properties": {"port": {"type": "integer"}}})
SHOP = {
    "_shared/default/smtp/host": "mail",
    "pay/default/url": "${smtp.host}",
    "web/default/port": "80",
    "web/profile/prod/host": "prod",
    "web/profile/prod/url": "${host}",
    "web/schema.json": PORT,
    "/vault/db": "x",
    "/vault/key": SECRET,
}
BROKEN = SHOP | {"web/default/a": "${no}", "web/default/b": "${none}"}
SPRING = {"app/default/_ignore": "", "app/profile/a/b": "${spring.application.name}"}


def changes_of(changed: Tree) -> Changes:
    keys = stored(changed)
    trees = tuple(key for key, value in keys.items() if value is None and key.endswith(b"/"))
    return Changes({key: value for key, value in keys.items() if key not in trees}, trees)


def refusal(tree: Tree, changed: Tree, writer: Permissions = ALL_PERMISSIONS) -> str:
    refused = judge(MappedKeys(stored(tree)), changes_of(changed), writer)
    return refused.reason if refused else ""


@pytest.mark.parametrize(
    ("tree", "changed", "reason"),
    [
        (SHOP, {"_shared/default/smtp/host": None}, "pay: url (config/pay/default/url) refers to"),
        (SHOP, {"_shared/": None}, "pay: url"),
        (SHOP, {"web/profile/prod/host": None}, "web (profile prod): url"),
        (SHOP, {"_shared/profile/eu/a": "${no}"}, "pay (profile eu): a"),
        (SHOP, {"web/instance/i/a": "${no}"}, "web (instance i): a"),
        (
            SHOP | {"web/instance/i/a": "${smtp.host}"},
            {"pay/": None, "_shared/": None},
            "instance i",
        ),
        (SHOP, {"web/profile/prod/port": "http"}, 'at /port: the value is not of type "integer"'),
        (SHOP, {"web/profile/prod/a.yaml": "port: '80'"}, 'not of type "integer"'),
        (SHOP, {"web/default/port": None}, '"port" is a required property'),
        (SHOP, {"_shared/schema.json": PORT}, "pay: config/_shared/schema.json is violated"),
        (SHOP, {"web/default/smtp": "x"}, "smtp (config/web/default/smtp) has a value"),
        (
            SHOP,
            {"web/profile/prod/a.yaml": "smtp:"},
            "smtp (config/web/profile/prod/a.yaml) is null",
        ),
        ({}, {"web/schema.json": "{"}, "config/web/schema.json is not a schema"),
        ({}, {"_shared/default/a.toml": "="}, "a.toml cannot be read"),
        ({"web/schema.json": PORT}, {"web/default/a": "1"}, "required"),
        (SHOP, {"_shared/default/key": Stored(b"\xff", 0, True)}, "it is not UTF-8"),
        (SHOP, {"web/default/port": Stored(b"http", 0, True)}, "port has a secret that does not"),
        (SPRING, {"app/default/_ignore": None}, "app (profile a): b"),
        (BROKEN, {"web/default/c": "${no}"}, "web: c"),
        (BROKEN, {"web/default/port": "http"}, "integer"),
    ],
)
def test_a_change_that_adds_a_problem_is_refused(tree: Tree, changed: Tree, reason: str) -> None:
    assert reason in refusal(tree, changed)


def test_null_may_replace_a_value_and_wait_for_a_higher_mapping() -> None:
    changed = {"web/default/a.yaml": "smtp: {host: null}\ndb:", "web/profile/prod/db/host": "x"}
    assert refusal(SHOP, changed) == ""


@pytest.mark.parametrize(
    ("tree", "changed"),
    [
        (SHOP, {"web/default/port": "8080"}),
        (SHOP, {"web/default/port": SECRET}),
        (SHOP, {"web/instance/i/a": "${host}"}),
        (SHOP, {"web/default/a": "${b}", "web/default/b": "1"}),
        (SHOP, {"web/": None}),
        (SHOP, {"/config/": None}),
        (SHOP, {"web/data": "${x}", "web,dev/a": "${", "web/cloud/stream/default/group": "${x}"}),
        (SHOP, {"web,dev/default/a": "${a:b}", "web,dev/profile/a/b.yaml": "["}),
        (SHOP, SPRING),
        (
            SPRING,
            {"app/default/a": "${", "app/instance/a/b": "${a:b}", "_shared/schema.json": PORT},
        ),
        (BROKEN, {"web/default/a": "1"}),
        (BROKEN, {"web/default/b": None}),
        (BROKEN, {"web/profile/new/c": "1"}),
        (BROKEN, {"_shared/default/c": "1"}),
        (SHOP | {"web/schema.json": "{"}, {"web/schema.json": PORT}),
    ],
)
def test_other_changes_are_accepted(tree: Tree, changed: Tree) -> None:
    assert refusal(tree, changed) == ""


def writer_of(text: str) -> Permissions:
    return Permissions(parse_rules(rules(key=text)))


@pytest.mark.parametrize(
    ("changed", "more"),
    [
        ({"web/default/a": "${kv:vault/db}"}, ""),
        ({"web/default/a": "${kv:vault/later:-}"}, ""),
        ({"web/default/a.yaml": "port: ['${kv:vault/db}']"}, ""),  # overridden for now
        ({"web/default/a": "${kv:vault/key}"}, "vault/:read"),
        ({"web/default/a": "${smtp.host}"}, ""),
        ({"web/default/a": "${old}"}, "config/:read"),
        ({"web/schema.json": "{}"}, "config/:read"),
        ({"web/default/_ignore": "", "web/instance/i/a": "${kv:vault/db}"}, ""),
    ],
)
def test_the_writer_must_read_what_it_refers_to(changed: Tree, more: str) -> None:
    tree = SHOP | {"web/default/old": "${kv:vault/db}"}
    with pytest.raises(PermissionDenied):
        refusal(tree, changed, writer_of(f"config/web/:write {more}"))
    assert refusal(tree, changed) == ""


@pytest.mark.parametrize(
    "own",
    [
        {"a.yaml": "override: ${smtp.host}", "override": "x"},
        {"a": "${override}", "override": "x", "/config/_shared/default/override": "hidden"},
    ],
)
def test_removing_an_override_does_not_uncover_a_hidden_value(own: Tree) -> None:
    tree, changed = SHOP | in_web(own), {"web/default/override": None}
    with pytest.raises(PermissionDenied):
        refusal(tree, changed, writer_of("config/web/:write"))
    assert refusal(tree, changed, writer_of("config/web/:write config/_shared/:read")) == ""


def test_a_schema_cannot_be_planted_to_probe_hidden_values_later() -> None:
    changed = {"new/schema.json": "{}"}  # the application has no configuration yet
    with pytest.raises(PermissionDenied, match="read on all keys under config/_shared/"):
        refusal(SHOP, changed, writer_of("config/new/:write"))
    assert refusal(SHOP, changed, writer_of("config/new/:write config/_shared/:read")) == ""


def test_the_work_for_an_application_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(judging, "STEPS_MAX", 200)
    others = {f"app{n}/default/a": "1" for n in range(100)}
    assert refusal(others, {"_shared/default/b": "1"}) == ""
    tree = {f"web/profile/{n}/a": "1" for n in range(100)}
    assert "too many values" in refusal(tree, {"web/default/b": "1"})
    assert refusal(tree, {"web/profile/1/": None}) == ""


def test_a_writer_may_keep_the_references_of_others() -> None:
    tree, writer = (
        SHOP | {"web/default/a.yaml": "a: ${kv:vault/db}"},
        writer_of("config/web/:write"),
    )
    assert refusal(tree, {"web/default/a.yaml": "a: ${kv:vault/db}\nb: ${port}"}, writer) == ""


def test_a_refusal_does_not_show_what_the_writer_may_not_read() -> None:
    reason = refusal(SHOP, {"_shared/default/": None}, writer_of("config/_shared/:write"))
    assert reason.endswith(": it would break a configuration that this token may not read")
    assert "pay" not in reason


def test_affected_selections() -> None:
    changes = changes_of({"_shared/profile/prod/a": "1", "new/default/a": "1"})
    affected = Comparison(MappedKeys(stored(SHOP)), changes).affected()
    expected = ["new", *(f"{app} (profile prod)" for app in ("new", "pay", "web"))]
    assert list(map(str, affected)) == expected
