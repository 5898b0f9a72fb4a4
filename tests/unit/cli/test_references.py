"""The references that are made from the code: nothing is missing from them, and they are right."""

import re
from functools import cache
from importlib import import_module

import pytest

from registry import hooks
from registry.app.reference.hooks import PUBLIC_MODULES
from registry.cli.manual import DIRECTORY, DIVIDER, REFERENCES, text_of
from registry.cli.table import COMMANDS, load
from registry.config.flags import AGENT_FLAGS
from registry.config.key_table import KEYS
from registry.config.reload_plan import RELOADABLE
from registry.http.dispatch.routing import Router
from registry.http.openapi import forms_of
from registry.testing.command_line import RunCommand
from support.http_api.endpoints import TABLES
from tools.docs.summaries import summary
from tools.docs.tables import TABLES as FROM_TESTS


@cache
def page(name: str) -> str:
    return text_of(DIRECTORY / f"{name}.md")


@cache
def entries(name: str) -> dict[str, str]:
    """Return the text below each heading that is a name in backticks."""
    found = re.findall(r"(?ms)^#+ `([^`]+)`\n(.*?)(?=^##|\Z)", page(name))
    return {title: text.strip() for title, text in found}


def test_each_route_is_described() -> None:
    for path, method, operation in forms_of(Router(TABLES).endpoints()):
        if path.startswith("/v1/internal/"):
            assert f"| `{method} {path}` |" in page("http-api")
        else:
            assert entries("http-api")[f"{method} {path}"].startswith(operation.summary[:10])


def test_a_route_has_its_parameters_types_and_errors() -> None:
    entry = entries("http-api")["GET /v1/kv/{key}"]
    assert "| `?recurse` | All keys with this prefix. |" in entry
    assert "`index`, `wait`" in entry
    assert "list of [`KvEntryObject`](#kventryobject)" in entry
    assert "| 400 | `Missing key name` |" in entry
    assert "| `ModifyIndex` | integer" in entries("http-api")["KvEntryObject"]
    assert "| `Tags` | list of string |" in entries("http-api")["PUT /v1/agent/service/register"]


def test_each_command_is_described_with_its_flags() -> None:
    for name in COMMANDS:
        flags = [each.flag for each in AGENT_FLAGS] if name == "agent" else load(name).flags
        listed = re.findall(r"(?m)^\| `-([^=`]+)", entries("commands")[name])
        assert listed == sorted(flag.name for flag in flags), name


def test_each_hook_is_described() -> None:
    names = [name for name in vars(hooks) if name.startswith("registry_")]
    assert "registry_start" in names
    for name in names:
        assert f"def {name}(" in entries("hooks")[name]
        assert getattr(hooks, name).__doc__.partition("\n")[0] in entries("hooks")[name]


def test_each_public_name_is_described_once() -> None:
    described = entries("hooks")
    names = [name for module in PUBLIC_MODULES for name in import_module(module).__all__]
    assert [it for it in names if not re.sub(r"(?s)```.*?```", "", described[it]).strip()] == []
    headings = re.findall(r"(?m)^### .*", page("hooks"))
    assert len(headings) == len(set(headings))


def test_each_setting_has_a_description() -> None:
    described = {name.replace(".NAME.", "."): text for name, text in entries("settings").items()}
    values = [key for key in KEYS.values() if not key.members]
    for key in values:
        if key.use == "core" and not key.kind.startswith("definition"):
            assert not described[key.path].startswith(">"), f"give {key.path} a `#:` comment"
        else:
            assert f"`{key.path}`" in page("settings")
            assert key.path not in described


def test_a_setting_reloads_if_a_reload_applies_it() -> None:
    for name, text in entries("settings").items():
        key = KEYS[name.replace(".NAME.", ".")]
        applied = f"{key.attribute}.".startswith(tuple(f"{each}." for each in RELOADABLE))
        assert key.members or ("**reloads**" in text) == applied, name


@pytest.mark.parametrize(
    ("name", "facts"),
    [
        ("ports.dns", "Integer · default: `8600` · needs a restart · flag: `-dns-port`"),
        ("reconnect_timeout", 'Duration · default: `"72h"` · needs a restart'),
        ("gossip_wan.probe_interval", 'Duration · default: `"5s"` · needs a restart'),
        ("dns_config.soa.retry", "Integer from 0 · default: `600` · **reloads**"),
        ("node_name", "Text · default: the host name · needs a restart · flag: `-node`"),
        ("acl.tokens.default", 'Text · default: `""` · **reloads** · formerly `acl_token`'),
        ("audit.sink.NAME.mode", 'Text · default: `"0600"` · needs a restart'),
    ],
)
def test_a_setting_has_its_type_and_default(name: str, facts: str) -> None:
    assert entries("settings")[name].endswith(f"\n> {facts}")


@pytest.mark.parametrize("name", REFERENCES)
def test_the_command_prints_the_generated_part(cli: RunCommand, name: str) -> None:
    assert "Generated from the code" in (DIRECTORY / name).read_text()
    shown = cli("docs", name).out
    assert "Generated from the code" not in shown
    assert len(shown.splitlines()) > 50


@pytest.mark.parametrize("name", [*REFERENCES, *FROM_TESTS])
def test_the_short_form_in_the_file_is_current(name: str, pytestconfig: pytest.Config) -> None:
    file = DIRECTORY / name
    text = file.read_text()
    (divider,) = DIVIDER.finditer(text)
    short = FROM_TESTS[name]() if name in FROM_TESTS else summary(name)
    assert len(short.splitlines()) > 30
    expected = f"{text[: divider.end()]}\n\n{short}\n"
    if pytestconfig.getoption("--rewrite"):
        file.write_text(expected)
    elif text != expected:
        command = ".venv/bin/python -m pytest tests/unit/cli/test_references.py --rewrite"
        pytest.fail(f"registry/docs/{name} is out of date. Run: {command}", pytrace=False)


def test_the_reference_of_hooks_shows_how_to_call_a_fixture() -> None:
    assert "servers: int = 3" in entries("hooks")["StartCluster"]


def test_the_reference_of_hooks_names_no_private_module() -> None:
    assert set(re.findall(r"`(registry\.\w+)", page("hooks"))) <= set(PUBLIC_MODULES)
