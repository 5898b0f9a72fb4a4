"""One kind, read by each dialect: what they share, and where they differ."""

from typing import Any

import pytest

from registry.config.dialects import DEFINITION_BODY, FILE
from registry.errors import ConfigError
from registry.features.mesh.bodies import LENIENT_BODY
from registry.http.schemas.body_readers import STRICT_BODY, integer
from registry.http.schemas.mesh_bodies import CONNECT_KIND, PROXY_KIND
from registry.values.fields.decoder import Converted, Dialect, Kind, ListKind, Member, ObjectKind

DIALECTS = {
    "file": FILE,
    "definition": DEFINITION_BODY,
    "strict": STRICT_BODY,
    "lenient": LENIENT_BODY,
}


def listener(dialect: Dialect) -> ObjectKind:
    ports = Converted(ListKind(dialect.kinds.get("int", integer)), tuple)
    return ObjectKind({"ports": Member("numbers", ports, "Ports"), "old": Member("", ports, "Old")})


def outcome(dialect: Dialect, given: Any) -> Any:
    try:
        return dialect.read(listener(dialect), given, "top")
    except (ValueError, ConfigError) as error:
        return str(error)


@pytest.mark.parametrize("name", DIALECTS)
def test_all_dialects_read_plain_data_alike(name: str) -> None:
    assert outcome(DIALECTS[name], {"PORTS": [1, 2], "old": [3]}) == {"numbers": (1, 2)}
    assert outcome(DIALECTS[name], {"ports": None, "Namespace": "default"}) == {}


@pytest.mark.parametrize(
    ("name", "given", "expected"),
    [
        ("file", [{"ports": [[1]]}], {"numbers": (1,)}),
        ("file", {"port": 1}, "invalid config key top.port; did you mean Ports?"),
        ("definition", {"ports": [1, "2"]}, "Go struct field ports[1] of type int"),
        ("definition", {"port": 1}, 'json: unknown field "port"'),
        ("strict", {"ports": [1, "2"]}, "Go struct field top.ports of type int"),
        ("strict", [{}], "cannot unmarshal array into Go value of type top"),
        ("lenient", {"ports": "2"}, {"numbers": (2,)}),
        ("lenient", {"port": 1}, 'invalid config key "top.port"'),
    ],
)
def test_each_dialect_has_its_rules_and_texts(name: str, given: Any, expected: Any) -> None:
    found = outcome(DIALECTS[name], given)
    assert found.endswith(expected) if isinstance(expected, str) else found == expected


def test_the_schema_omits_members_without_effect() -> None:
    properties = DEFINITION_BODY.schema(listener(DEFINITION_BODY))["properties"]
    assert properties == {"Ports": {"type": "array", "items": {"type": "integer"}}}


def test_of_the_mesh_settings_only_connect_ignores_unknown_fields() -> None:
    assert STRICT_BODY.read(CONNECT_KIND, {"native": True, "Odd": 1}, "top") == {"Native": True}
    with pytest.raises(ValueError, match='unknown field "Namespace" - Namespaces are'):
        STRICT_BODY.read(PROXY_KIND, {"Namespace": "a"}, "top")


@pytest.mark.parametrize("kind", [PROXY_KIND, CONNECT_KIND], ids=["proxy", "connect"])
def test_mesh_settings_of_the_wrong_type_are_named_as_a_field(kind: Kind) -> None:
    with pytest.raises(ValueError, match="number into Go struct field top of type object"):
        STRICT_BODY.read(kind, 1, "top")
