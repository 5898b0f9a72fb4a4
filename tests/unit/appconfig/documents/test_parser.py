"""Files are read as the programs of their field read them."""

import io
import json
from typing import Any

import pytest
import yaml
from dotenv import dotenv_values

from registry.appconfig.documents.configuration import merge
from registry.appconfig.documents.parser import (
    format_of,
    parse,
)
from registry.appconfig.documents.sources import Source
from registry.appconfig.documents.writer import environment
from registry.errors import InvalidInput
from support.inputs.documents import file, written


@pytest.mark.parametrize(
    ("format", "text", "expected"),
    [
        ("yaml", "# nothing", "{}"),
        (
            "yaml",
            "a: {b: [1, 1.10, 1e3, .5, True, ~, '3']}",
            '{"a":{"b":[1,1.10,1e3,0.5,true,null,"3"]}}',
        ),
        ("yaml", "on: no\n1: 0644\nd: 2020-01-01", '{"on":"no","1":"0644","d":"2020-01-01"}'),
        (
            "yaml",
            "a: !!str 1\nb: |\n  2\nc: !!int '3'\nd: !!float 4",
            '{"a":"1","b":"2\\n","c":3,"d":4.0}',
        ),
        ("yaml", "a: !Ref x\nb: !own ''\nc: '!x'", '{"a":"x","b":"","c":"!x"}'),
        ("yaml", "a: !reset\nb: !!python/name:x.y\nc: !!str", '{"a":"","b":"","c":""}'),
        ("yaml", "a: !!python/object/apply:os.system [id]", '{"a":["id"]}'),
        ("yaml", "port: ${PORT:8080}", '{"port":"${PORT:8080}"}'),
        ("json", '\ufeff{"a": "//,}", // "\n/* x\n*/ "b": [1.0, /**/],}', '{"a":"//,}","b":[1.0]}'),
        ("json", f'{{"a": {10**30}}}', f'{{"a":{10**30}}}'),
        (
            "toml",
            "[a]\nb = 1_0.10\nc = 2020-01-01 10:00:00Z",
            '{"a":{"b":10.10,"c":"2020-01-01 10:00:00Z"}}',
        ),
        (
            "properties",
            "# x\na.b = 1\nc\\ d:x\\\n  y\\t\ne",
            r'{"a":{"b":"1"},"c d":"xy\t","e":""}',
        ),
        ("properties", r"a=\u00fc\ud834\udd1e", '{"a":"ü𝄞"}'),
        (
            "properties",
            "a[1][0]=y\na[0].b=x\nm[x.y]=z",
            '{"a":[{"b":"x"},["y"]],"m":{"[x.y]":"z"}}',
        ),
        ("env", "A: b\nINHERITED\nx.y=$A", '{"A":"b","x.y":"$A"}'),
        ("ini", "[a]\nx=1\n [[b]]\n y=2\n[c]\n[[b]]", '{"a":{"x":"1","b":{"y":"2"}},"c":{"b":{}}}'),
        ("ini", "Top=%(x)s\n; no\n[db]\nHost: a\n b", '{"Top":"%(x)s","db":{"Host":"a\\nb"}}'),
    ],
)
def test_a_file_keeps_its_values(format: str, text: str, expected: str) -> None:
    assert written(file(text, format)) == expected


@pytest.mark.parametrize(
    ("dialect", "expected"),
    [
        ("", ["OFF", "y", "010", "1_000", "1:30", 15]),
        ("spring", [False, "y", 8, 1000, 90, "0o17"]),
        ("helm", [False, True, 8, 1000, "1:30", 15]),
    ],
)
def test_the_dialect_decides_scalars(dialect: str, expected: list[Any]) -> None:
    source = file("a: [OFF, y, 010, 1_000, 1:30, 0o17]", dialect=dialect)
    assert json.loads(written(source))["a"] == expected


def test_anchors_and_keys_are_read_as_by_pyyaml() -> None:
    text = "a: &a {x: 1, z: 2}\nb: &b {x: 3, w: 4}\nc: {z: 5, <<: [*a, *b]}\n404: [{true: *a}]"
    assert yaml.safe_load(written(file(text), format="yaml")) == yaml.safe_load(text)


def test_an_env_file_is_read_as_by_dotenv() -> None:
    text = "export A=x y # z\r\n b = '#\\n'\nC=\"1\\n\n\\\"\\d\" # c\nD=\nE=a#b'\nF=${A}\nG:H=a=b"
    expected = dotenv_values(stream=io.StringIO(text))
    assert environment(merge([file(text, "env")])) == expected


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ('"${A}:${A:-2}"', "1:1"),
        ("${LATER:-2}${EMPTY:-3}", "23"),
        ("'${A}'", "${A}"),
        ("pa$A", "pa$A"),
        ("${HOME}/a", "${HOME}/a"),
    ],
)
def test_an_env_file_expands_the_names_of_earlier_lines(value: str, expected: str) -> None:
    text = f"A=1\nEMPTY=\nB={value}\nLATER=4"
    assert environment(merge([file(text, "env")]))["B"] == expected


def test_the_expansion_of_an_env_file_is_bounded() -> None:
    with pytest.raises(InvalidInput, match="expands to more than"):
        file("A=a\n" + ("A=" + "${A}" * 100 + "\n") * 9, "env")


@pytest.mark.parametrize(
    ("format", "data", "expected"),
    [
        ("yaml", b"---\na: [1]\n---\n---\nb: {404: }", [{"a[0]": "1"}, {"b[404]": ""}]),
        ("properties", b"a=1\n#---\nb[]=2, 3", [{"a": "1"}, {"b[0]": "2", "b[1]": "3"}]),
        (
            "properties",
            b"a=\xc3\xbc\n# title\n#---\nb=2\n #---\nc",
            [{"a": "ü", "b": "2", "c": ""}],
        ),
        ("properties", b"a[]=1\\,2\n#---\n# title\nb=2", [{"a[0]": "1,2", "b": "2"}]),
        ("yaml", b"a: [{}, 1]", [{"a[0]": "", "a[1]": "1"}]),
        ("json", '{"a": []}'.encode("utf-16"), [{"a": ""}]),
    ],
)
def test_the_documents_of_a_file(format: str, data: bytes, expected: list[Any]) -> None:
    assert [each.properties() for each in parse(data, format, "spring")] == expected


def test_sections() -> None:
    sections = parse(b"default: {a: 1}\nprod:\nflag: true", "yaml")[0].sections()
    assert {name: each.tree for name, each in sections.items()} == {"default": {"a": 1}, "prod": {}}


def test_the_format_follows_from_the_name() -> None:
    paths = ["a/b.YML", ".env", "a/.env.prod", ".env.json", "logback.xml", "a.json/env"]
    assert list(map(format_of, paths)) == ["yaml", "env", "env", "json", None, None]


def test_the_stored_form_stays() -> None:
    stored = (
        b"\x93\xa4yaml\xa0\x82\xa1a\xc7\x11\x01\x93\xa5float\xa41.10\xa41.10"
        b"\xc7\x03\x03\x91\xa17\xc7\x06\x02\x92\xa2!t\xa1x"
    )
    assert file("a: 1.10\n7: !t x").document == stored
    assert written(Source(origin="", document=stored), format="yaml") == "a: 1.10\n7: !t x\n"


CHAIN = "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(70))


@pytest.mark.parametrize(
    ("format", "text", "reason"),
    [
        ("yaml", "- hunter2", "not a mapping"),
        ("yaml", "a: [hunter2", "YAML is malformed.*at line"),
        ("yaml", "a: 1\na: 2", r"a name is repeated \(at line 2\)"),
        ("yaml", "a: &hunter2 [*hunter2]", "an alias has no anchor"),
        ("yaml", "a: !hunter2\nb: 1", "starts with ! in quotes.*at line 1"),
        ("yaml", "a:\n- !!hunter2 # old", "a tag has no value"),
        ("yaml", "a: {{hunter2}}", "a name is not text"),
        pytest.param("yaml", "a: " + "[" * 100_000, "nested deeper|malformed", id="endless YAML"),
        pytest.param("yaml", CHAIN, "nested deeper", id="deep by aliases"),
        pytest.param(
            "yaml", f"a: &a {'x' * 20_000}\nb: [{'*a,' * 900}]", "16 MiB", id="large by aliases"
        ),
        pytest.param("yaml", "a: " + "1" * 5000, "too many digits", id="long number"),
        pytest.param("json", "[" * 100_000, "nested deeper", id="deep JSON"),
        ("json", '/*\n*/{"a": hunter2}', "malformed .at line 2, column 9"),
        ("json", r'{"a": "\ud834"}', "not UTF-8"),
        ("toml", "a = hunter2", "TOML is malformed .at line 1"),
        ("properties", r"a=hunter2\ud834", "escape is malformed .at line 1"),
        ("env", "\nA='hunter2", "at line 2"),
        ("ini", "[a]\nenv=hunter2\nenv=b", "repeated .at line 3.*format: whole"),
        ("ini", "a=hunter2\n[a]", "has the name of a value"),
        ("ini", "[a]\nhunter2", "at line 2"),
    ],
)
def test_an_invalid_file_is_not_quoted(format: str, text: str, reason: str) -> None:
    with pytest.raises(InvalidInput, match=reason) as raised:
        parse(text.encode(), format)
    assert "hunter2" not in str(raised.value)
