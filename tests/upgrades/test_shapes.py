"""What this version stores and sends has the shape of the last release, or a feature level."""

import enum
from annotationlib import Format, get_annotations
from importlib import import_module
from pkgutil import walk_packages
from typing import Annotated, Any, TypeAliasType, get_args, get_origin

import msgspec
import pytest
from msgspec import UNSET, UnsetType, defstruct

from registry.state.base import ReadOptions
from registry.values.fields.bounds import Unsigned
from registry.values.fields.levels import Advisory, Since
from support.upgrades.shapes import RECORD, RETIRED, Shapes, differences, present

GUIDE = 'See "How to extend it" in registry/state/DESIGN.md.'


def test_what_differs_from_the_last_release_has_a_level() -> None:
    found = differences(Shapes.parse(RECORD.read_text()), present())
    if found:
        pytest.fail("\n".join([*map(": ".join, found.items()), GUIDE]), pytrace=False)


NAME = ("name", str)
PORT = ("port", int, 0)
NEW = ("owner", Annotated[str, Since(4)], "")
HINT = ("hint", Annotated[str, Advisory], "")


def struct(*fields: Any, name: str = "Item", **options: Any) -> Any:
    return defstruct(name, fields, **{"omit_defaults": True, **options})


def nested(inner: Any) -> Any:
    return struct(("items", dict[str, list[inner | None]]), name="Outer")


def tagged(tag: str, **namespace: int) -> Any:
    return struct(name=tag.title(), tag=tag, namespace=namespace)


OLD = struct(NAME, PORT)
ARRAY = {"array_like": True}
FULL = {"omit_defaults": False}

CASES: dict[str, tuple[str, Any, Any, str]] = {
    "renamed and moved": ("table", OLD, struct(NAME, PORT, name="Other", module="there"), ""),
    "no default": ("table", OLD, struct(NAME, NEW[:2], PORT), "one of these defaults"),
    "a level and a default": ("table", OLD, struct(NAME, NEW, PORT), ""),
    "no level": ("table", OLD, struct(NAME, PORT, ("owner", str, "")), "Since(4)"),
    "advice in a query": ("query", OLD, struct(NAME, PORT, HINT), ""),
    "advice in an envelope": ("envelope", OLD, struct(NAME, PORT, HINT), ""),
    "a field of an envelope": ("envelope", OLD, struct(NAME, PORT, NEW), "no level is checked"),
    "advice in a command": ("command", OLD, struct(NAME, PORT, HINT), "Since(4)"),
    "stored advice": ("table", OLD, struct(NAME, PORT, HINT), "Since(4)"),
    "nested": ("command", nested(OLD), nested(struct(NAME, PORT, ("a", str, ""))), "Since(4)"),
    "a released level": (
        "query", OLD, struct(NAME, PORT, ("a", Annotated[str, Since(3)], "")), "Since(4)"
    ),
    "a level that no server has": (
        "call", OLD, struct(NAME, PORT, ("a", Annotated[str, Since(5)], "")), "FEATURE_LEVEL"
    ),
    "a default that may be stored": (
        "table", OLD, struct(NAME, PORT, ("a", Annotated[int, Since(4)], 1000)), "these defaults"
    ),
    "defaults are stored": ("table", struct(NAME, **FULL), struct(NAME, NEW, **FULL), "UNSET"),
    "but not UNSET": (
        "table",
        struct(NAME, **FULL),
        struct(NAME, ("a", Annotated[str | UnsetType, Since(4)], UNSET), **FULL),
        "",
    ),
    "a stored array": (
        "row", struct(NAME, **ARRAY, **FULL), struct(NAME, NEW, **ARRAY, **FULL), "a new table"
    ),
    "an array omits nothing": (
        "row", struct(NAME, **ARRAY), struct(NAME, NEW, **ARRAY), "a new table"
    ),
    "inside an array": (
        "call", struct(NAME, PORT, **ARRAY), struct(NAME, NEW, PORT, **ARRAY), "another order"
    ),
    "inside bytes": ("bytes", OLD, struct(NAME, PORT, NEW), "no level is checked"),
    "removed": ("table", OLD, struct(NAME), "is gone"),
    "another type": ("table", OLD, struct(NAME, ("port", float, 0)), "was `int = 0`"),
    "another default": ("table", OLD, struct(NAME, ("port", int, 1)), "was `int = 0`"),
    "a limit in the decoder": (
        "table", OLD, struct(NAME, ("port", Annotated[int, msgspec.Meta(le=9)], 0)), "was `int = 0`"
    ),
    "a limit for proposals": ("table", OLD, struct(NAME, ("port", Unsigned, 0)), ""),
    "another form": ("table", OLD, struct(NAME, PORT, **FULL), "keep the form"),
    "a member of an enum": (
        "command",
        struct(("verb", enum.Enum("Verb", "A"))),
        struct(("verb", enum.Enum("Verb", "A B"))),
        "was `one of(1)`",
    ),
    "a member of a union": ("command", tagged("a") | None, tagged("a") | tagged("b") | None, "= 4"),
    "with a level": ("command", tagged("a") | None, tagged("b", level=4) | tagged("a") | None, ""),
}  # fmt: skip


@pytest.mark.parametrize(("kind", "old", "new", "remedy"), CASES.values(), ids=CASES)
def test_a_difference_names_its_remedy(kind: str, old: Any, new: Any, remedy: str) -> None:
    recorded = Shapes.parse(str(Shapes.of({f"{kind} x": old}, 3)))
    found = differences(recorded, Shapes.of({f"{kind} x": new}, 4))
    assert [remedy in error for error in found.values()] == [True] * bool(remedy), found


@pytest.mark.parametrize(
    ("kind", "retired_at", "may_go"),
    [
        ("call", 3, True),
        ("query", 2, True),
        ("call", 4, False),
        ("call", None, False),
        ("table", 3, False),
        ("command", 3, False),
    ],
)
def test_only_what_is_sent_can_go_and_only_after_one_release(monkeypatch, kind, retired_at, may_go):
    for place in (f"{kind} x", f"{kind} x, port") if retired_at else ():
        monkeypatch.setitem(RETIRED, place, retired_at)
    recorded = Shapes.of({f"{kind} x": OLD}, 3)
    for roots in ({}, {f"{kind} x": struct(NAME)}):
        assert bool(differences(recorded, Shapes.of(roots, 4))) != may_go


def test_a_retired_field_cannot_leave_the_middle_of_an_array(monkeypatch):
    monkeypatch.setitem(RETIRED, "call x, name", 3)
    recorded = Shapes.of({"call x": struct(NAME, PORT, **ARRAY)}, 3)
    found = differences(recorded, Shapes.of({"call x": struct(PORT, **ARRAY)}, 4))
    assert "another order" in found["call x"]


type Owner = Annotated[str, Since(4)]


def aliases_in(hint):
    own = [hint] if isinstance(get_origin(hint) or hint, TypeAliasType) else []
    return own + [each for part in get_args(hint) for each in aliases_in(part)]


def test_a_type_statement_is_noticed():
    assert aliases_in(dict[str, Owner | None]) == [Owner]
    with pytest.raises(TypeError, match="hides feature levels"):
        Shapes.of({"call x": struct(("owner", Owner, ""))}, 4)


def test_no_field_is_behind_a_type_statement():
    """Gossip's decoder and the search for `Since` read annotations, and stop at such an alias."""
    for name in ("membership", "raft", "rpc", "calls", "state", "server", "features", "values"):
        for found in walk_packages(import_module(f"registry.{name}").__path__, f"registry.{name}."):
            for kind in vars(import_module(found.name)).values():
                if isinstance(kind, type) and kind.__module__ == found.name:
                    hints = get_annotations(kind, format=Format.FORWARDREF)
                    assert not [it for hint in hints.values() for it in aliases_in(hint)], kind


@pytest.mark.parametrize("kind", ["command", "query", "call"])
def test_a_new_request_needs_a_level(kind: str) -> None:
    roots = {f"{kind} a": tagged("a"), f"{kind} b": tagged("b", level=4)}
    assert list(differences(Shapes(3), Shapes.of(roots, 4))) == [f"{kind} a"]


def test_a_new_table_needs_a_level() -> None:
    assert (
        "state_level(tx) >= 4" in differences(Shapes(3), Shapes.of({"table a": OLD}, 3))["table a"]
    )
    assert not differences(Shapes(3), Shapes.of({"table a": OLD}, 4))


def test_the_accepted_defaults_are_not_stored() -> None:
    """Also after the record was decoded, which makes new objects."""
    defaults: list[Any] = [None, False, True, 0, "", b"", (), [], {}]
    fields = [(f"f{at}", type(each), each) for at, each in enumerate(defaults)]
    sent = msgspec.msgpack.encode(struct(*fields, **FULL)())
    assert msgspec.msgpack.encode(msgspec.msgpack.decode(sent, type=struct(*fields))) == b"\x80"


@pytest.mark.parametrize("options", [{}, {"tag": "item"}], ids=["plain", "tagged"])
@pytest.mark.parametrize("count", range(13, 17))
def test_a_16th_field_is_named_if_it_changes_the_stored_bytes(count: int, options: Any) -> None:
    fields = [(f"f{at}", int, 0) for at in range(count)]
    old = struct(*fields, **options)
    new = struct(*fields, NEW, **options)
    is_changed = msgspec.msgpack.encode(old()) != msgspec.msgpack.encode(new())
    found = differences(Shapes.of({"table x": old}, 3), Shapes.of({"table x": new}, 4))
    assert ["a 16th field" in error for error in found.values()] == [True] * is_changed


def test_a_word_of_a_newer_agent_is_decoded() -> None:
    sent = msgspec.msgpack.encode({"mode": "nearest"})
    assert msgspec.msgpack.decode(sent, type=ReadOptions).mode == "nearest"
