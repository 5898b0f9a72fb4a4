"""A command works with an agent of the last release. `tests/unit/cli` checks each request."""

from typing import Any, NotRequired, TypedDict

import pytest
from msgspec import defstruct

from support.upgrades.interface import recorded
from support.upgrades.older_agents import (
    RECORD,
    present,
    request_errors,
    required_fields,
    response_errors,
)


def test_each_new_field_of_a_response_has_a_default() -> None:
    assert list(response_errors(recorded(RECORD), present())) == []


@pytest.mark.parametrize(
    ("item", "is_breach"),
    [
        (defstruct("Item", [("Name", str), ("Owner", str)]), True),
        (defstruct("Item", [("Name", str), ("Owner", str, "")]), False),
        (TypedDict("Item", {"Name": str, "Owner": str}), True),
        (TypedDict("Item", {"Name": str, "Owner": NotRequired[str]}), False),
    ],
)
def test_a_new_field_without_a_default_is_named(item: Any, is_breach: bool) -> None:
    new = required_fields([defstruct("Outer", [("Items", list[item])])])
    errors = response_errors({"Item": {"Name"}}, new)
    assert [each.split()[0] for each in errors] == ["Item.Owner"] * is_breach


@pytest.mark.parametrize(
    ("path", "body", "is_breach"),
    [
        ("/v1/drains?force", {"Node": "a", "Owner": ""}, True),
        ("/v1/drains", {"Node": "", "Owner": "ann"}, False),
        ("/v1/release/apply", {"Set": [{"Name": "a", "Owner": None}]}, True),
        ("/v1/release/apply", {"Files": {"empty.yaml": ""}}, False),
        ("/v1/appconfig/web/running", {"Owner": False}, True),
        ("/v1/new-route", {"Owner": ""}, False),
    ],
)
def test_a_new_field_that_is_sent_unset_is_named(path: str, body: Any, is_breach: bool) -> None:
    assert ["Owner" in each for each in request_errors("PUT", path, body)] == [True] * is_breach
