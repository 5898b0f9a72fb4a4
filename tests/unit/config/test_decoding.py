"""The table of keys, and the validation of one file."""

from typing import Any

import msgspec
import pytest

from registry.config import decoder
from registry.config.error_collector import ErrorCollector, InvalidKey
from registry.config.key_table import KEYS
from registry.config.merge import flattened, key_name, named_section
from registry.config.values import DEV, AgentConfig


def decode(mapping: dict[str, Any]) -> decoder.Decoded:
    errors = ErrorCollector()
    decoded = decoder.decode(mapping, errors)
    errors.raise_any()
    return decoded


def fields_of(struct: type[msgspec.Struct], above: str = "") -> dict[str, Any]:
    """Return path and default of every value in a configuration struct."""
    found: dict[str, Any] = {}
    for field in msgspec.structs.fields(struct):
        default = field.default if field.default is not msgspec.NODEFAULT else field.default_factory
        path = f"{above}{field.name}"
        if isinstance(default, msgspec.Struct):
            found |= fields_of(type(default), f"{path}.")
        else:
            found[path] = default
        if section := named_section(field.type):
            found |= fields_of(section, f"{path}.")
    return found


DEFINITIONS = ("definition", "definitions", "open", "object")


def test_every_core_key_has_a_field() -> None:
    """Fields of durations end in `_ns`."""
    fields = fields_of(AgentConfig)
    for key in KEYS.values():
        if key.use == "core" and key.kind not in DEFINITIONS:
            unit = "_ns" if key.kind in ("duration", "durations") else ""
            assert key.path.replace("_1.9", "_1_9") + unit in fields, key.path


def test_every_field_has_a_key() -> None:
    without_key = {"dev_mode", "has_min_quorum", "plugin_dirs"}
    for path in fields_of(AgentConfig).keys() - without_key:
        assert key_name(path) in KEYS, path


def test_development_mode_uses_known_keys() -> None:
    assert flattened(decode(DEV).values) == flattened(DEV)


@pytest.mark.parametrize(
    ("mapping", "values"),
    [
        pytest.param({"Datacenter": "a"}, {"datacenter": "a"}, id="case-insensitive"),
        pytest.param({"PORTS": {"Http": 1}}, {"ports": {"http": 1}}, id="nested, case-insensitive"),
        pytest.param({"ports": [{"http": 1}]}, {"ports": {"http": 1}}, id="a block of HCL"),
        pytest.param({"ports": {"http": 1.0}}, {"ports": {"http": 1}}, id="a whole float"),
        pytest.param({"ports": {}}, {}, id="empty object"),
        pytest.param({"node_name": None}, {}, id="null"),
        pytest.param(
            {"node_meta": {"A": "b"}}, {"node_meta": {"A": "b"}}, id="maps keep their case"
        ),
        pytest.param(
            {"limits": {"rpc_rate": 2}}, {"limits": {"rpc_rate": 2.0}}, id="whole number as float"
        ),
        pytest.param({"max_query_time": "1m"}, {"max_query_time": "1m"}, id="durations stay text"),
        pytest.param({"acl_ttl": "1s"}, {"acl_ttl": "1s"}, id="former name"),
        pytest.param(
            {"storage_engine": "memory"},
            {"storage_engine": "memory"},
            id="key that Consul does not have",
        ),
    ],
)
def test_values(mapping: dict[str, Any], values: dict[str, Any]) -> None:
    assert decode(mapping).values == values


@pytest.mark.parametrize(
    ("mapping", "reason"),
    [
        pytest.param({"foo": 1}, "invalid config key foo", id="unknown"),
        pytest.param({"ports": {"foo": 1}}, "invalid config key ports.foo", id="unknown member"),
        pytest.param(
            {"dns_config": {"soa": {"x": 1}}}, "invalid config key dns_config.soa.x", id="deep"
        ),
        pytest.param({"segments": [{"x": 1}]}, "invalid config key segments[0].x", id="in a list"),
        pytest.param(
            {"audit": {"sink": {"f": {"x": 1}}}},
            "invalid config key audit.sink[f].x",
            id="in a map",
        ),
        pytest.param(
            {"DataDir": "x"},
            "invalid config key DataDir; did you mean data_dir?",
            id="missing underscore",
        ),
        pytest.param(
            {"server": "true"},
            "server must be true or false, not a string; write it without quotes",
            id="bool",
        ),
        pytest.param(
            {"ports": {"http": "1"}},
            "ports.http must be a number, not a string; write it without quotes",
            id="int",
        ),
        pytest.param(
            {"ports": {"http": 1.5}},
            "ports.http must be a whole number",
            id="fraction",
        ),
        pytest.param(
            {"ports": {"http": True}},
            "ports.http must be a number, not a boolean",
            id="bool for int",
        ),
        pytest.param(
            {"ports": {"http": 1e300}}, "'ports.http' is out of range: 1e+300", id="too large"
        ),
        pytest.param(
            {"limits": {"kv_max_value_size": -1}},
            "limits.kv_max_value_size must be 0 or more, not -1",
            id="negative",
        ),
        pytest.param(
            {"node_name": 1},
            "node_name must be a string, not a number; put it in quotes",
            id="string",
        ),
        pytest.param(
            {"retry_join": "a"},
            "retry_join must be a list, not a string; put it in [...]",
            id="string for a list",
        ),
        pytest.param(
            {"retry_join": ["a", 1]},
            "retry_join[1] must be a string, not a number; put it in quotes",
            id="element",
        ),
        pytest.param(
            {"node_meta": {"a": 1}},
            "node_meta[a] must be a string, not a number; put it in quotes",
            id="map value",
        ),
        pytest.param({"protocol": 16**300}, "'protocol' is out of range", id="beyond floats"),
        pytest.param(
            {"ports": "x"}, 'ports must be an object, not a string; write {"key": ...}', id="object"
        ),
        pytest.param(
            {"ports": [{}, {}]},
            "ports must be an object, not a list; a file may have this block only once",
            id="two blocks for one object",
        ),
        pytest.param(
            {"max_query_time": 5},
            'max_query_time needs a unit; write "5s" for seconds',
            id="number for a duration",
        ),
        pytest.param(
            {"max_query_time": "5"},
            'max_query_time needs a unit; write "5s" for seconds',
            id="no unit",
        ),
        pytest.param(
            {"dns_config": {"service_ttl": {"*": "x"}}},
            'dns_config.service_ttl[*]: invalid duration: "x"; '
            'write a number with ms, s, m or h, such as "10s" or "1h30m"',
            id="map of durations",
        ),
        pytest.param(
            {"services": {}},
            "services must be a list, not an object; put it in [...]",
            id="services",
        ),
        pytest.param(
            {"service": [{}, {}]},
            "service must be an object, not a list; to define several,"
            ' write "services" in place of "service"',
            id="service",
        ),
        pytest.param(
            {"checks": [1]},
            'checks[0] must be an object, not a number; write {"key": ...}',
            id="check",
        ),
        pytest.param(
            {"connect": {"enabled": 1}},
            "connect.enabled must be true or false, not a number",
            id="mesh key",
        ),
    ],
)
def test_errors(mapping: dict[str, Any], reason: str) -> None:
    with pytest.raises(InvalidKey) as caught:
        decode(mapping)
    assert str(caught.value) == reason


def test_definitions_are_returned_with_their_paths() -> None:
    decoded = decode({"service": {"name": "a"}, "services": [{"name": "b"}], "Check": {"id": "c"}})
    assert decoded.definitions == {
        "services": [("service", {"name": "a"}), ("services[0]", {"name": "b"})],
        "checks": [("check", {"id": "c"})],
        "watches": [],
    }
    assert decoded.values == {}


def test_keys_without_effect_are_kept_apart() -> None:
    decoded = decode(
        {"connect": {"enabled": True, "ca_config": {"a": [{"b": 1}]}}, "ports": {"grpc": 1}}
    )
    assert decoded.values == {}
    assert decoded.ignored == {
        "connect.enabled": True,
        "connect.ca_config": {"a": {"b": 1}},
        "ports.grpc": 1,
    }
