"""YAML and TOML give the same result as JSON, and errors with file and line."""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from registry import builtins

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_yaml import registry_definition_sources
from registry_yaml.readers import load_toml, load_yaml

from registry.config.loader import load_config
from registry.errors import ConfigError
from registry.plugins import Plugins

YAML = """
# two services
services:
  - name: web
    port: 8080
    tags: [on, "no", v1.5]
    checks:
      - {http: "http://localhost:8080/health", interval: 10s}
  - name: db
    port: 5432
    meta: &meta {since: 2024-01-01}
"""

TOML = """
[[services]]
name = "web"
port = 8080
meta = { since = 2024-01-01 }

[[services.checks]]
http = "http://localhost:8080/health"
interval = "10s"
"""


def test_yaml_definitions_are_read() -> None:
    read = load_yaml(Path("a.yaml"), YAML)
    web, db = read["services"]
    assert web["port"] == 8080
    assert web["tags"] == ["on", "no", "v1.5"]
    assert db["meta"] == {"since": "2024-01-01"}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", {}),
        ("# nothing\n", {}),
        ("a: true\nb: yes\n", {"a": True, "b": "yes"}),
        ("a: 0x10\nb: null\nc: ~\n", {"a": 16, "b": None, "c": None}),
        ("1: one\n", {"1": "one"}),
        ("a: &x {k: 1}\nb: {<<: *x, l: 2}\n", {"a": {"k": 1}, "b": {"k": 1, "l": 2}}),
    ],
)
def test_yaml_keeps_surprising_values_as_text(text: str, expected: Mapping[str, Any]) -> None:
    assert load_yaml(Path("a.yaml"), text) == expected


def test_keys_stay_as_they_are_written() -> None:
    assert load_yaml(Path("a.yaml"), "1.1: a\n1.10: b\n") == {"1.1": "a", "1.10": "b"}


def test_a_key_overrides_a_merged_key() -> None:
    loaded = load_yaml(Path("a.yaml"), "a: &a {name: web, port: 1}\nb: {port: 2, <<: *a}\n")
    assert loaded["b"] == {"name": "web", "port": 2}


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("a: 1\nb: [1, 2\n", "a.yaml:3: "),
        ("a: 1\na: 2\n", "a.yaml:2: duplicate key 'a'"),
        ("- a\n- b\n", "a.yaml: expected a mapping of keys at the top"),
        (
            "a: !!python/object/apply:os.system [ls]\n",
            "a.yaml:1: could not determine a",
        ),
        ("a: 1\n---\nb: 2\n", "a.yaml:"),
    ],
    ids=["syntax", "twice", "list", "code", "two documents"],
)
def test_invalid_yaml_raises_with_file_and_line(text: str, reason: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_yaml(Path("a.yaml"), text)
    assert str(caught.value).startswith(reason)
    assert "\n" not in str(caught.value)


def test_toml_definitions_are_read() -> None:
    (web,) = load_toml(Path("a.toml"), TOML)["services"]
    assert (web["port"], web["meta"]) == (8080, {"since": "2024-01-01"})


def test_invalid_toml_raises_with_file_and_line() -> None:
    with pytest.raises(ConfigError) as caught:
        load_toml(Path("a.toml"), 'a = 1\nb = "x\n')
    assert str(caught.value).startswith("a.toml:2: ")


def test_the_agent_reads_yaml_toml_and_json_files(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(YAML)
    (tmp_path / "b.toml").write_text(TOML.replace('"web"', '"api"'))
    (tmp_path / "c.json").write_text('{"service": {"name": "cache"}}')
    plugins = Plugins.load(builtins=builtins.load())
    plugins.add("yaml", sys.modules[registry_definition_sources.__module__])
    loaded = load_config(["-dev", f"-config-dir={tmp_path}"], plugins)
    assert [service.name for service in loaded.services] == ["web", "db", "api", "cache"]
    (tmp_path / "d.yaml").write_text("service:\n  name: x\n  prot: 80\n")
    with pytest.raises(ConfigError, match=r"d\.yaml"):
        load_config(["-dev", f"-config-dir={tmp_path}"], plugins)
    plugins.close()


def test_true_in_capitals_is_a_boolean_except_where_only_text_can_be() -> None:
    text = "service: {enable_tag_override: True, tags: [True], meta: {a: FALSE}}"
    expected = {"enable_tag_override": True, "tags": ["True"], "meta": {"a": "FALSE"}}
    assert load_yaml(Path("a.yaml"), text) == {"service": expected}


def test_toml_1_1() -> None:
    assert load_toml(Path("a.toml"), "a = {\n  b = 1,\n}") == {"a": {"b": 1}}


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("a:\n\tb: 1", "a.yaml:2: the line has a tab"),
        *(
            pytest.param(
                "a0: &a0 {x: 1}\n"
                + "".join(f"a{n + 1}: &a{n + 1} {form % (f'*a{n},' * 9)}\n" for n in range(7)),
                "over 500000 values",
                id=form,
            )
            for form in ("[%s]", "{<<: [%s]}")
        ),
        pytest.param("a: " + "[" * 100, "deeper than 64", id="deep"),
        pytest.param("#" * (3 << 20), "over 2 MiB", id="large"),
    ],
)
def test_a_refusal_names_its_cause(text: str, cause: str) -> None:
    with pytest.raises(ConfigError, match=cause):
        load_yaml(Path("a.yaml"), text)
