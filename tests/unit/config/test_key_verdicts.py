"""Walks the table of the keys that do not simply work."""

import json
from typing import Any

import pytest

from registry.config.flags import AgentFlags
from registry.config.key_table import KEYS
from registry.config.loader import LoadedConfig, load_config, load_flags
from registry.config.unsupported_keys import ROWS, Row
from registry.errors import ConfigError

#: By kind: a value that asks for something, and one that turns it off.
ON_AND_OFF: dict[str, tuple[Any, Any]] = {
    "bool": (True, False),
    "string": ("x", ""),
    "int": (7, -1),
    "float": (7.5, 0),
    "duration": ("7s", "0s"),
    "strings": (["x"], []),
    "map": ({"x": "y"}, {}),
    "open": ({"x": "y"}, {"x": False}),
    "opens": ([{"x": "y"}], []),
    "objects": ([{}], []),
}
#: Members of lists are left out: the list stands for them.
LISTS = tuple(f"{row.path}." for row in ROWS.values() if row.kind == "objects")
WALKED = [row for row in ROWS.values() if not row.switch and not row.path.startswith(LISTS)]


def load(path: str, value: Any) -> LoadedConfig:
    for name in reversed(path.replace("1.9", "1-9").split(".")):
        value = {name.replace("1-9", "1.9"): value}
    return load_flags(AgentFlags(values=value, dev=True))


def warnings(text: str) -> tuple[str, ...]:
    return load_config(["-dev", "-hcl", text]).warnings


@pytest.mark.parametrize("row", WALKED, ids=lambda row: row.path)
def test_a_key_is_named_with_its_reason_unless_it_is_off(row: Row) -> None:
    assert KEYS[row.path].kind == row.kind
    on, off = ON_AND_OFF[row.kind]
    if row.actual is not None:
        on = not row.actual if row.kind == "bool" else on
        off = row.actual
    silent = load(row.path, off)
    assert silent.warnings == ()
    if row.is_refused:
        with pytest.raises(ConfigError) as caught:
            load(row.path, on)
        assert str(caught.value) == f"command line: {row.path}: {row.reason}"
    else:
        loaded = load(row.path, on)
        assert loaded.warnings == (f"command line: without effect: {row.path}: {row.reason}",)
        assert loaded.config == silent.config


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("acl.default_policy", "deny"),
        ("acl.tokens.agent", "x"),
        ("audit.filter", {"all": {"endpoints": ["*"]}}),
        ("auto_encrypt.dns_san", ["a"]),
        ("auto_encrypt.ip_san", ["10.0.0.1"]),
        ("primary_datacenter", "other"),
    ],
)
def test_a_key_without_its_switch_is_named(path: str, value: Any) -> None:
    (line,) = load(path, value).warnings
    assert line.startswith(f"command line: without effect: {path}: ")


@pytest.mark.parametrize(
    "values",
    [
        {"acl": {"enabled": True, "default_policy": "deny"}},
        {"acl": {"enabled": False, "default_policy": "allow"}},
        {"primary_datacenter": "DC1"},
    ],
)
def test_a_key_with_its_switch_or_its_default_is_not_named(values: dict[str, Any]) -> None:
    assert not [line for line in warnings(json.dumps(values)) if "without effect" in line]


def test_keys_with_one_reason_share_a_line() -> None:
    text = "ports {\n grpc = 1\n grpc_tls = 2\n}\ntelemetry { retry_failed_connection = false }"
    assert warnings(text) == (
        f"-hcl:2: without effect: ports.grpc, ports.grpc_tls: {ROWS['ports.grpc'].reason}",
        "-hcl:5: without effect: telemetry.retry_failed_connection: an absent receiver of metrics "
        "is always tried again",
    )
