"""Files as other tools write and read them are served as they are meant, or get a remedy."""

import json
import subprocess

import pytest

from registry.appconfig.documents.parser import parse
from registry.appconfig.files.manifest import read_manifest
from registry.errors import InvalidInput
from support.inputs.directories import read, values
from support.inputs.documents import file, override, written


def tree(text, format):
    (document,) = parse(text.encode(), format)
    return document.tree


# Spring's keys in brackets

CODES = file("codes: {404: gone, 1.5: a, true: b}\npages: {500: {text: x}}", dialect="spring")


@pytest.mark.parametrize(
    "higher",
    [
        override("codes.404", '"moved"'),
        override("codes[404]", '"moved"'),
        override("codes", '{"404": "moved"}'),
        file("codes: {'404': moved}", dialect="spring"),
        file("codes.404=moved", "properties", "spring"),
        file("codes[404]=moved", "properties", "spring"),
    ],
)
def test_a_number_as_springs_key_has_one_name(higher):
    assert json.loads(written(CODES, higher))["codes"] == {"404": "moved", "1.5": "a", "true": "b"}
    assert "codes[404]=moved\ncodes[1.5]=a\n" in written(CODES, higher, format="properties")


def test_names_below_such_a_key_and_in_lists_have_one_name():
    routes = file("routes: [{codes: {404: gone}}]", dialect="spring")
    changes = override("pages.500.text", '"y"'), override("routes[0].codes.404", '"moved"')
    served = json.loads(written(CODES, routes, *changes))
    assert served["pages"] == {"500": {"text": "y"}}
    assert served["routes"] == [{"codes": {"404": "moved"}}]
    assert "  404: gone\n" in written(CODES, format="yaml")


def test_brackets_stay_where_spring_needs_them_and_in_other_dialects():
    paths = file('cors: {"[/a/**]": 1, "[a.b]": 2}', dialect="spring")
    assert json.loads(written(paths)) == {"cors": {"[/a/**]": 1, "[a.b]": 2}}
    assert json.loads(written(file('a: {"[1]": x, 1: y}'))) == {"a": {"[1]": "x", "1": "y"}}


# The format env


def test_what_a_shell_cannot_set_is_left_out_and_named():
    settings = '{"Logging": {"LogLevel": {"Default": "Info", "Microsoft.AspNetCore": "Warning"}}}'
    text = written(file(settings, "json", "dotnet"), format="env")
    assert text.splitlines()[:-1] == ["LOGGING__LOGLEVEL__DEFAULT=Info"]
    assert text.splitlines()[-1].startswith("# left out ")
    assert "LOGGING__LOGLEVEL__MICROSOFT.ASPNETCORE" in text


def test_a_name_that_is_left_out_stays_in_the_comment():
    settings = r'{"a\nexit 3": 1, "Path": "/x", "Ok": 2}'
    text = written(file(settings, "json", "dotnet"), format="env")
    assert len(text.splitlines()) == 2
    assert "PATH" in text
    assert subprocess.check_output(["sh", "-c", f"{text}echo $OK"], text=True) == "2\n"


# .env


@pytest.mark.parametrize(
    "text",
    [
        "HOSTS=db1,\\\ndb2",
        "HOSTS=db1,\\\r\ndb2\r\n",
        "export HOSTS=db1\\\ndb2",
        "HOSTS=db1:5432\\\ndb2:5432",
        "OPTIONS=a=1,\\\nb=2",
        "DSN=Server=db;\\\nUser=app",
        "URL=http://a/?b=1&\\\nc=2",
    ],
)
def test_a_continued_line_is_refused(text):
    with pytest.raises(InvalidInput, match=r"backslash does not continue.*line 1"):
        tree(text, "env")


@pytest.mark.parametrize("rest", ["", "\nA=1", "\nexport A=1", "\nA = 1", "\n\nA", "\n# a\nA=1"])
def test_a_path_may_end_in_a_backslash(rest):
    assert tree(f"DIR=C:\\data\\{rest}", "env")["DIR"] == "C:\\data\\"


@pytest.mark.parametrize(
    ("reference", "value"),
    [
        ("${PORT-5432}", "5432"),
        ("${HOST-x}", "db"),
        ("${EMPTY-x}", ""),
        ("${EMPTY:-x}", "x"),
        ("${HOST:?missing}", "db"),
        ("${EMPTY?missing}", ""),
        ("${HOST:+--host=${HOST}}", "--host=db"),
        ("${EMPTY:+x}", ""),
        ("${EMPTY+x}", "x"),
        ("${A:-${B:-${HOST}}}", "db"),
    ],
)
def test_composes_references_are_resolved(reference, value):
    directory = read({"web/default.env": f"HOST=db\nEMPTY=\nX={reference}"})
    assert values(directory, "web")["X"] == value
    assert not directory.warnings


@pytest.mark.parametrize(
    "reference", ["${A:?missing}", "${A?no host}", "${EMPTY:?x}", "${A:+x}", "${A:=x}", "${A%.*}"]
)
def test_a_reference_that_stays_is_named(reference):
    directory = read({"web/default.env": f"EMPTY=\nX={reference}"})
    assert values(directory, "web")["X"] == reference
    assert f"{reference} is served as it is" in directory.warnings[0]


@pytest.mark.parametrize(
    "line", ["// the host", "//host", "//A=1", "; the host", "/* a */", 'A="1" // one', "REM a b"]
)
def test_a_foreign_comment_gets_the_remedy(line):
    with pytest.raises(InvalidInput, match=r"a comment begins with #.*line 2"):
        tree(f"URL=http://a//b\n{line}\n", "env")


# INI


@pytest.mark.parametrize(
    ("header", "name"),
    [("[db] ; see [cache]", "db"), ("[db]# [1]", "db"), ("[a[0]]", "a[0]"), ("[a;b] ; c", "a;b")],
)
def test_a_comment_is_no_part_of_a_header(header, name):
    assert tree(f"{header}\nport = 1", "ini") == {name: {"port": "1"}}


def test_the_plan_says_how_to_merge_an_ini_file():
    files = {"web/default.yaml": "a: 1", "web/production.ini": "a = 2"}
    meaning = read(files).meanings["web/production.ini"]
    assert "served whole" in meaning
    assert "list production under `profiles`" in meaning
    assert values(read(files), "web", "production") == {"a": 1}
    assert values(read(files, "profiles: [production]"), "web", "production") == {"a": "2"}


# YAML


def test_an_escaped_pair_is_one_character():
    text = r"""
é😀: ["\ud83d\ude00 and \uD83D\uDE01", '\ud83d\ude00', "\\ud83d\\ude00"]  # \ud83d\ude00
"\ud83d\ude00": a\ud83d\ude00
"""
    for newline in "\n", "\r\n":
        assert tree(text.replace("\n", newline), "yaml") == {
            "é😀": ["😀 and 😁", r"\ud83d\ude00", r"\ud83d\ude00"],
            "😀": r"a\ud83d\ude00",
        }
    with pytest.raises(InvalidInput, match="half of a pair"):
        tree(r'a: "\ud83d"', "yaml")


@pytest.mark.parametrize(
    "value", ["@daily", "*.example.com", "*/5 * * * *", "*", "%d %m", "`id`", ">=1.2", "&&", "|a"]
)
@pytest.mark.parametrize("line", ["a: {}", "a:\n  - {}", "a: [{}]"])
def test_a_value_that_needs_quotes_gets_the_remedy(line, value):
    with pytest.raises(InvalidInput) as refused:
        tree(line.format(value), "yaml")
    assert f"put text that starts with {value[0]} in quotes" in str(refused.value)
    assert value in str(tree(line.format(f"'{value}'"), "yaml"))


# The manifest


@pytest.mark.parametrize(
    ("name", "encoding"),
    [("UTF-8", "utf-8"), ("utf8", "utf-8"), ("ISO-8859-1", "iso-8859-1"), ("Latin1", "iso-8859-1")],
)
def test_an_encoding_has_any_spelling(name, encoding):
    assert read_manifest(f"encoding: {name}".encode()).encoding == encoding


def test_another_encoding_gets_the_choices():
    with pytest.raises(InvalidInput, match="use one of utf-8, iso-8859-1"):
        read_manifest(b"encoding: cp1252")
