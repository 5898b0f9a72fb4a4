"""Reads untyped data, as a parser of JSON or HCL returns it, into typed values.

A *kind* describes what is wanted: a leaf, a list, a map or an object. A *dialect* says what one
source may write for it, and how its errors are worded. `Dialect.read` walks the kind and the data
together, and `Dialect.schema` describes the same kind for the API document.

    dialect                                   reads
    config.dialects.FILE                      configuration files
    config.dialects.DEFINITION_BODY           bodies that register a service or check at an agent
    http.schemas.body_readers.STRICT_BODY     other bodies
    features.mesh.bodies.LENIENT_BODY         bodies with configuration entries of the mesh

A *path* names a value in errors, such as "service.checks[0].ttl".
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, TypeAlias

import msgspec

from registry.values.fields.absent_features import is_absent

#: A string is looked up in `Dialect.kinds`, so that one description can serve several dialects.
Kind: TypeAlias = "str | Leaf | ListKind | MapKind | ObjectKind | Converted"


class Leaf(msgspec.Struct, frozen=True):
    """A scalar value. `read(value, path)` converts it, and `schema` is its JSON schema."""

    read: Callable[[Any, str], Any]
    schema: Mapping[str, Any] = msgspec.field(default_factory=dict)


class ListKind(msgspec.Struct, frozen=True):
    """A list of items of one kind, with a rule for how a null item is treated."""

    item: Kind
    null_is: Literal["read", "skipped", "empty"] = "read"


class MapKind(msgspec.Struct, frozen=True):
    """An object with arbitrary keys, whose values are all of the same kind."""

    item: Kind
    null_is: Literal["read", "skipped"] = "read"


class Member(msgspec.Struct, frozen=True):
    """A member of an object."""

    target: str  # the keyword argument of `build`; "" = the member is accepted but ignored
    kind: Kind
    name: str  # the member's name as shown in schemas and error hints


class ObjectKind(msgspec.Struct):
    """An object with known members. A member that is null counts as not set."""

    #: The members by name, normalized with `fold`. A member may have several names.
    members: Mapping[str, Member]
    #: Makes the value. It receives the members that are set, as keyword arguments.
    build: Callable[..., Any] = dict
    fold: Callable[[str], str] = str.lower
    #: Whether an unknown member with this name and value is ignored. If not, it is an error.
    ignores: Callable[[str, Any], bool] = is_absent
    #: The name of the object's type, which some dialects show in their error messages.
    type_name: str = ""


class Converted(msgspec.Struct, frozen=True):
    """A value of another kind, which a function then converts, such as a list into a tuple."""

    kind: Kind
    convert: Callable[[Any], Any]


class Dialect(msgspec.Struct, frozen=True, kw_only=True):
    """The rules for reading one kind of input, such as configuration files or request bodies."""

    kinds: Mapping[str, Kind] = msgspec.field(default_factory=dict)
    #: These functions take a value and its path. They return its items or members, or raise if it
    #: has the wrong type.
    as_list: Callable[[Any, str], Sequence[Any]]
    as_map: Callable[[Any, str], Mapping[str, Any]]
    as_object: Callable[[Any, str, ObjectKind], Mapping[str, Any]]
    #: Returns the error for an unknown member, from its name, its path and the object.
    unknown: Callable[[str, str, ObjectKind], Exception]
    #: Returns the path of an item, from the path of its list or map and its position or name.
    item_path: Callable[[str, int | str], str] = "{}[{}]".format

    def read(self, kind: Kind, value: Any, path: str) -> Any:
        """Return `value` as `kind`. Raises this dialect's error for the first wrong value."""
        if isinstance(kind, Leaf):
            return kind.read(value, path)
        if isinstance(kind, str):
            return self.read(self.kinds[kind], value, path)
        if isinstance(kind, ObjectKind):
            return self._read_object(kind, value, path)
        if isinstance(kind, ListKind):
            return self._read_list(kind, value, path)
        if isinstance(kind, MapKind):
            return self._read_map(kind, value, path)
        return kind.convert(self.read(kind.kind, value, path))

    def _read_object(self, kind: ObjectKind, value: Any, path: str) -> Any:
        found: dict[str, Any] = {}
        above = f"{path}." if path else ""
        for name, item in self.as_object(value, path, kind).items():
            member = kind.members.get(kind.fold(name))
            if member is None:
                if not kind.ignores(name, item):
                    raise self.unknown(name, above + name, kind)
            elif item is not None:
                found[member.target] = self.read(member.kind, item, above + name)
        found.pop("", None)
        return kind.build(**found)

    def _read_list(self, kind: ListKind, value: Any, path: str) -> list[Any]:
        items = self.as_list(value, path)
        if kind.null_is == "empty":
            items = [item or {} for item in items]
        return [
            self.read(kind.item, item, self.item_path(path, position))
            for position, item in enumerate(items)
            if item is not None or kind.null_is != "skipped"
        ]

    def _read_map(self, kind: MapKind, value: Any, path: str) -> dict[str, Any]:
        return {
            name: self.read(kind.item, item, self.item_path(path, name))
            for name, item in self.as_map(value, path).items()
            if item is not None or kind.null_is != "skipped"
        }

    def schema(self, kind: Kind) -> dict[str, Any]:
        """Return a new JSON schema of `kind`. No member is required."""
        if isinstance(kind, Leaf):
            return dict(kind.schema)
        if isinstance(kind, str):
            return self.schema(self.kinds[kind])
        if isinstance(kind, ObjectKind):
            members = (each for each in kind.members.values() if each.target)
            properties = {each.name: self.schema(each.kind) for each in members}
            is_open = kind.ignores("AnyOtherName", "any value")
            closed = {} if is_open else {"additionalProperties": False}
            return {"type": "object", "properties": properties, **closed}
        if isinstance(kind, ListKind):
            return {"type": "array", "items": self.schema(kind.item)}
        if isinstance(kind, MapKind):
            return {"type": "object", "additionalProperties": self.schema(kind.item)}
        return self.schema(kind.kind)
