"""Independent readers get back what the files had."""

import json
import subprocess
import tomllib
from typing import Any

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from registry.appconfig.documents.configuration import merge
from registry.appconfig.documents.sources import Source, Style
from registry.appconfig.documents.writer import (
    Unwritable,
    environment,
    keys,
    offered_variables,
    properties,
)
from registry.cli.appconfig.source import Unusable
from registry.cli.appconfig.variables import VariableRules
from registry.values.text.hazards import invisible_hint
from support.inputs.documents import file, override, written

TRICKY = [
    "no",
    "Y",
    "~",
    "1e3",
    "0o7",
    "1:30",
    "2020-01-01",
    "<<",
    "=",
    "a.b",
    "[0]",
    "\x7f",
    "\x85",
]
TEXTS = st.sampled_from(TRICKY) | st.text(
    st.characters(codec="utf-8", exclude_characters="\u0a0d"), max_size=6
)
#: A released file cannot have a name with an invisible character.
NAMES = TEXTS.filter(lambda name: not invisible_hint(name.replace("\n", ""), 1))
NUMBERS = st.integers(-(2**63), 2**63 - 1) | st.floats(allow_nan=False, allow_infinity=False)
VALUES = st.recursive(
    TEXTS | NUMBERS | st.booleans(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
    max_leaves=6,
)
READERS: dict[str, Any] = {"json": json.loads, "yaml": yaml.safe_load, "toml": tomllib.loads}


@given(st.dictionaries(NAMES, VALUES, max_size=4))
@settings(max_examples=60, deadline=None, derandomize=True)
def test_types_and_order_survive(tree: dict[str, Any]) -> None:
    source = file(json.dumps(tree), "json")
    for format, read in READERS.items():
        text = written(source, format=format)
        assert json.dumps(read(text)) == json.dumps(tree)
        assert written(file(text, format)) == written(source)


@given(st.dictionaries(TEXTS | st.text("a.[]01", max_size=7), TEXTS, max_size=5))
@settings(max_examples=60, deadline=None, derandomize=True)
def test_any_properties_survive(pairs: dict[str, str]) -> None:
    text = written(file(json.dumps(pairs), "json"), format="properties")
    assert properties(merge([file(text, "properties")])) == pairs


@pytest.mark.parametrize(
    ("format", "expected"),
    [
        ("yaml", "z: 1.10\nb: '010'\nc: !!float 1e3\nd:\n  e: 0x1F\n"),
        ("toml", 'z = 1.10\nb = "010"\nc = 1e3\n\n[d]\ne = 31\n'),
        ("properties", "z=1.10\nb=010\nc=1e3\nd.e=0x1F\n"),
        ("env", "Z=1.10\nB=010\nC=1e3\nD_E=0x1F\n"),
    ],
)
def test_the_text_of_scalars_survives(format: str, expected: str) -> None:
    assert written(file("{z: 1.10, b: 010, c: 1e3, d: {e: 0x1F}}"), format=format) == expected


def test_dates_and_infinity() -> None:
    text = "a = 2020-01-01T10:00:00.5Z\nb = -inf\n"
    assert written(file(text, "toml"), format="toml") == text
    assert written(file(text, "toml"), format="yaml") == "a: '2020-01-01T10:00:00.5Z'\nb: -.inf\n"


def test_lists_and_null_in_flat_formats() -> None:
    found = merge([file("db: {hosts: [a, b], password: }")])
    assert properties(found) == {"db.hosts[0]": "a", "db.hosts[1]": "b", "db.password": ""}
    assert keys(found) == {"db/hosts": b'["a","b"]', "db/password": b""}
    assert environment(found) == {"DB_HOSTS": '["a","b"]', "DB_PASSWORD": ""}


def test_a_name_with_a_value_and_names_below_it() -> None:
    text = "level.acme=INFO\nport=1\nlevel.acme.sql=DEBUG\n"
    source = file(text, "properties")
    assert written(source, format="properties") == text
    assert written(source) == '{"level":{"acme":"INFO","acme.sql":"DEBUG"},"port":"1"}'


def test_styles() -> None:
    sources = file("a.b=1", "properties"), override("pw", secret="s")
    assert written(*sources, is_flat=True) == '{"a.b":"1","pw":"<hidden>"}'
    assert json.loads(written(*sources, has_origins=True)) == {
        "a.b": {"Value": "1", "Key": "file.properties"},
        "pw": {"Value": "<hidden>", "Key": "override", "Masked": True},
    }


@pytest.mark.parametrize(
    ("sources", "expected"),
    [
        (
            [file("http_proxy=a", "env"), override("no_proxy", '"b"')],
            {"http_proxy": "a", "no_proxy": "b"},
        ),
        ([file("db: {pool: 1}"), file("DB_POOL=2", "env")], {"DB_POOL": "2"}),
        (
            [file("db: {pool: 1}"), file("DB_POOL=2", "env"), override("db.pool", "3")],
            {"DB_POOL": "3"},
        ),
        ([file("db: {hosts: [a]}", dialect="spring")], {"DB_HOSTS_0": "a"}),
        ([file("Db: {Hosts: [a]}", dialect="dotnet")], {"DB__HOSTS__0": "a"}),
        ([file("Log: {A.b-c: a}", dialect="dotnet")], {"LOG__A.B-C": "a"}),
    ],
)
def test_the_names_of_variables(sources: list[Source], expected: dict[str, str]) -> None:
    assert environment(merge(sources)) == expected


def test_a_shell_reads_the_values_and_runs_nothing() -> None:
    value = "$(echo a) `echo b` '\"\\\n~ $HOME; echo ü #"
    script = written(file(json.dumps({"a;echo b": value}), "json"), format="env")
    output = subprocess.check_output(["sh", "-ec", script + 'printf %s "$A_ECHO_B"'])
    assert output.decode() == value


@pytest.mark.parametrize(
    ("source", "format", "reason"),
    [
        (file("a: {b: [~]}"), "toml", "a.b has a null"),
        (file(f"a: {2**63}"), "toml", "too large"),
        (file("a: .inf"), "json", "no infinity"),
        (file("{a.b: 1, a: {b: 2}}"), "properties", "two values have the name a.b"),
        (file("{a-b: 1, a_b: 2}"), "env", "both map to the variable A_B"),
        (file(r'a: "\0"'), "env", "zero byte"),
        (file("bash: {env: $(id)}"), "env", "BASH_ENV can make a shell run code"),
        (file("optind: a[$(id)]"), "env", "OPTIND can make a shell run code"),
    ],
)
def test_only_the_format_that_cannot_hold_it_refuses(
    source: Source, format: str, reason: str
) -> None:
    assert written(source, format="yaml")
    with pytest.raises(Unwritable, match=reason):
        written(source, format=format)


def test_a_tree_never_drops_a_value() -> None:
    with pytest.raises(Unwritable, match="two values have the name"):
        written(file("{a: {b: 1}, a.b: 2}"), file("a=3", "properties"))


def test_a_clash_of_variables_stops_only_a_host_that_wants_it() -> None:
    offered = offered_variables(merge([file("{port: 5, a-b: 1, a_b: 2}")]), Style())
    assert VariableRules(["PORT"], "", {}).choose(offered, ()).variables == {"PORT": "5"}
    with pytest.raises(Unusable, match="two values map to the variable A_B"):
        VariableRules(["A_*"], "", {}).choose(offered, ())
