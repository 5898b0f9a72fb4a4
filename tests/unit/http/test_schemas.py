"""Readers of bodies and fields of filters that follow from annotations."""

from typing import Any

import msgspec
import pytest

from registry.api_objects.base import ApiObject
from registry.http.api import HttpError
from registry.http.schemas import catalog_objects
from registry.http.schemas.body_readers import (
    STRICT_BODY,
    BodyError,
    fields_of,
    object_schema,
    record,
)
from registry.http.schemas.objects import derived_from
from registry.values import catalog
from registry.values.fields.bounds import Unsigned
from support.http_api.filters import compile_filter


class Port(msgspec.Struct):
    number: int
    is_default: bool = True


class Sample(msgspec.Struct):
    name: str
    port: Port
    size: int = 5
    key: bytes = b"x"
    tags: tuple[str, ...] | None = None
    others: dict[str, Port] | None = None
    modify_index: Unsigned = 7


class SampleObject(ApiObject, frozen=True):
    service_id: str
    weights: dict[str, int]
    meta: dict[str, Any]


@pytest.mark.parametrize(
    ("given", "read"),
    [
        pytest.param({}, Sample("", Port(0, False), 0, b"", modify_index=0), id="empty"),
        pytest.param(
            {"NAME": "a", "port": {"IsDefault": True}, "Key": "eA==", "Tags": [], "Size": None},
            Sample("a", Port(0, True), 0, b"x", (), modify_index=0),
            id="plain",
        ),
        pytest.param(
            {"Others": {"a": {"Number": 1}}},
            Sample("", Port(0, False), 0, b"", None, {"a": Port(1, False)}, 0),
            id="nested",
        ),
    ],
)
def test_records_are_read_by_their_annotations(given: dict[str, Any], read: Sample) -> None:
    assert STRICT_BODY.read(record(Sample), given, "Sample") == read


@pytest.mark.parametrize("given", [{"Odd": 1}, {"ModifyIndex": -1}, {"Tags": [1]}, {"Port": 1}])
def test_other_values_are_rejected(given: dict[str, Any]) -> None:
    with pytest.raises(BodyError):
        STRICT_BODY.read(record(Sample), given, "Sample")


def test_fields_can_be_left_out() -> None:
    schema = object_schema(fields_of(Sample, "port", "others"))
    assert list(schema["properties"]) == ["Name", "Size", "Key", "Tags", "ModifyIndex"]


def test_filters_select_the_typed_fields_of_an_object() -> None:
    item = {"ServiceID": "a", "Weights": {"x": 1}, "Meta": {"x": 1}}
    assert compile_filter("ServiceID == a and Weights.x == 1", SampleObject)(item)
    with pytest.raises(HttpError, match='Selector "Meta" is not valid'):
        compile_filter("Meta.x == 1", SampleObject)


def test_a_derived_object_has_the_fields_of_its_record_in_their_order() -> None:
    @derived_from(Sample, "key", "others", "tags", size="Bytes")
    class Derived(ApiObject, frozen=True):
        port: int

    shown = msgspec.json.encode(Derived.of(Sample("a", Port(1)), port=1))
    assert shown == b'{"Name":"a","Port":1,"Bytes":5,"ModifyIndex":7}'


def test_an_object_is_built_with_its_own_fields_after_its_base_was_built() -> None:
    class Base(ApiObject, frozen=True):
        name: str

    sample = Sample("a", Port(1))
    assert Base.of(sample) == Base("a")

    class Wider(Base, frozen=True):
        source: str | None

    assert Wider.of(sample, source=None) == Wider("a", None)
    assert Wider.of(sample, source="s", name="b") == Wider("b", "s")


@pytest.mark.parametrize(
    ("kind", "shown", "differences"),
    [
        (catalog.Node, catalog_objects.NodeObject, set()),
        (catalog.Check, catalog_objects.CheckObject, {"shows_credentials"}),
        (
            catalog.Service,
            catalog_objects.NodeServiceObject,
            {"name", "service", "node", "adjusted"},
        ),
        (catalog.ServiceAddress, catalog_objects.AddressObject, set()),
        (catalog.ServicePort, catalog_objects.PortObject, set()),
        (catalog.Weights, catalog_objects.WeightsObject, set()),
    ],
)
def test_the_objects_of_the_catalog_show_every_field(
    kind: type[msgspec.Struct], shown: type[ApiObject], differences: set[str]
) -> None:
    assert set(kind.__struct_fields__) ^ set(shown.__struct_fields__) == differences
