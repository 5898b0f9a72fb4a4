"""The feature level that a value needs."""

from typing import Annotated, Any

import msgspec
import pytest
from msgspec import UNSET, UnsetType

from registry.calls.state import CommandCall, QueryCall
from registry.state.acl.rechecked import Rechecked
from registry.state.base import Command, Query, ReadOptions
from registry.state.bounds import bounds_decoder
from registry.values.fields.levels import NO_NEED, Need, Since, need_of


class Part(msgspec.Struct, frozen=True, tag=True):
    level: str = ""  # a field, not a declaration
    owner: Annotated[str, Since(4)] = ""
    size: Annotated[int | UnsetType, Since(5)] = UNSET
    labels: Annotated[dict[str, str], Since(4)] = {}


class NewPart(msgspec.Struct, frozen=True, tag=True):
    level = 6


class Tree(msgspec.Struct, frozen=True):
    below: list[Tree] = []
    part: Part | None = None


class Change(Command, frozen=True, kw_only=True, tag="change"):
    one: Part | NewPart | None = None
    many: tuple[Part, ...] = ()
    by_name: dict[str, list[Part]] | None = None
    tree: Tree | None = None
    texts: list[str] | None = None


class Find(Query[int], frozen=True):
    part: Part


OWNED = Part(owner="ann")
OWNER = Need(4, "Part.owner")


@pytest.mark.parametrize(
    ("value", "need"),
    [
        pytest.param(Change(one=Part("a"), many=(Part(labels={}),)), NO_NEED, id="defaults"),
        pytest.param(Change(one=OWNED), OWNER, id="nested"),
        pytest.param(Change(many=(Part(), OWNED)), OWNER, id="tuple"),
        pytest.param(Change(by_name={"a": [], "b": [OWNED]}), OWNER, id="dict of lists"),
        pytest.param(Change(tree=Tree([Tree([Tree(part=OWNED)])])), OWNER, id="recursive"),
        pytest.param(Change(one=NewPart()), Need(6, "NewPart"), id="member of a union"),
        pytest.param(Change(many=(Part(size=0), OWNED)), Need(5, "Part.size"), id="the highest"),
        pytest.param(Rechecked.around(Change(one=OWNED), set()), OWNER, id="in a command"),
        pytest.param(CommandCall(command=Change(one=OWNED)), OWNER, id="forwarded command"),
        pytest.param(
            QueryCall(query=Find(OWNED), options=ReadOptions()), OWNER, id="forwarded query"
        ),
    ],
)
def test_the_need_of_a_value(value: Any, need: Need) -> None:
    assert need_of(value) == need


def test_fields_that_cannot_have_a_need_are_not_read() -> None:
    class Unreadable(list[str]):
        def __ne__(self, other: object) -> bool:
            raise AssertionError("it was compared")

    assert need_of(Change(texts=Unreadable())) == NO_NEED


def test_a_field_with_a_level_keeps_its_bounds() -> None:
    with pytest.raises(msgspec.ValidationError):
        bounds_decoder([Part]).decode(msgspec.msgpack.encode(Part(size=1 << 63)))
