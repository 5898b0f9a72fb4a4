"""The table of keys, and the validation of one file."""

from typing import Any

import msgspec
import pytest

from registry.config import decoding
from registry.config.error_collector import ErrorCollector, InvalidKey
from registry.config.key_table import KEYS
from registry.config.merging import flattened, key_name, named_section
from registry.config.values import DEV, AgentConfig


def decode(mapping: dict[str, Any]) -> decoding.Decoded:
    errors = ErrorCollector()
    decoded = decoding.decode(mapping, errors)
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
            "'server' expected type 'bool', got unconvertible type 'string'",
            id="bool",
        ),
        pytest.param(
            {"ports": {"http": "1"}},
            "'ports.http' expected type 'int', got unconvertible type 'string'",
            id="int",
        ),
        pytest.param(
            {"ports": {"http": 1.5}},
            "'ports.http' expected type 'int', got unconvertible type 'float64'",
            id="fraction",
        ),
        pytest.param(
            {"ports": {"http": True}},
            "'ports.http' expected type 'int', got unconvertible type 'bool'",
            id="bool for int",
        ),
        pytest.param(
            {"ports": {"http": 1e300}}, "'ports.http' is out of range: 1e+300", id="too large"
        ),
        pytest.param(
            {"limits": {"kv_max_value_size": -1}},
            "cannot parse 'limits.kv_max_value_size', -1 overflows uint",
            id="negative",
        ),
        pytest.param(
            {"node_name": 1},
            "'node_name' expected type 'string', got unconvertible type 'float64'",
            id="string",
        ),
        pytest.param(
            {"retry_join": "a"},
            "'retry_join': source data must be an array or slice, got string",
            id="string for a list",
        ),
        pytest.param(
            {"retry_join": ["a", 1]},
            "'retry_join[1]' expected type 'string', got unconvertible type 'float64'",
            id="element",
        ),
        pytest.param(
            {"node_meta": {"a": 1}},
            "'node_meta[a]' expected type 'string', got unconvertible type 'float64'",
            id="map value",
        ),
        pytest.param({"protocol": 16**300}, "'protocol' is out of range", id="beyond floats"),
        pytest.param({"ports": "x"}, "'ports' expected a map, got 'string'", id="object"),
        pytest.param(
            {"ports": [{}, {}]},
            "'ports' expected a map, got 'slice'; a file may have this block only once",
            id="two blocks for one object",
        ),
        pytest.param(
            {"max_query_time": 5},
            "'max_query_time' expected type 'string', got unconvertible type 'float64'",
            id="number for a duration",
        ),
        pytest.param(
            {"max_query_time": "5"},
            'max_query_time: invalid duration: "5": time: missing unit in duration "5"',
            id="no unit",
        ),
        pytest.param(
            {"dns_config": {"service_ttl": {"*": "x"}}},
            'dns_config.service_ttl[*]: invalid duration: "x": time: invalid duration "x"',
            id="map of durations",
        ),
        pytest.param(
            {"services": {}},
            "'services': source data must be an array or slice, got map",
            id="services",
        ),
        pytest.param(
            {"service": [{}, {}]},
            "'service' expected a map, got 'slice'; a file may have this block only once, but any"
            " number of `services` blocks",
            id="service",
        ),
        pytest.param({"checks": [1]}, "'checks[0]' expected a map, got 'float64'", id="check"),
        pytest.param(
            {"connect": {"enabled": 1}},
            "'connect.enabled' expected type 'bool', got unconvertible type 'float64'",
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
