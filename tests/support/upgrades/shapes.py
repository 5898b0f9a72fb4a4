"""Records the encoded form of all that servers store and agents exchange, and compares with it.

The record begins with *roots*: `command TAG`, `query TAG`, `call METHOD`, `table NAME` and so on.
Then each struct has a line with its form and its fields. `@Name` refers to such a line. It is only
a label: the comparison follows the fields from the roots, so a class may move or get another name.
"""

import enum
import pkgutil
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from importlib import import_module
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    NamedTuple,
    TypeAliasType,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec
from msgspec.structs import FieldInfo

from registry.appconfig.files.tree import Tree
from registry.appconfig.revisions.revision import Revision
from registry.builtins import register_state
from registry.calls.base import Call, TokenEnvelope, _answer_type
from registry.calls.dumps import DumpCall, DumpHandle, DumpOpened, StaleDumpCall, StaleDumpOpened
from registry.calls.state import CommandCall, QueryCall, ReadAnswer, ReadCall, ReadOnCall, WriteCall
from registry.features.console.state.times import Last
from registry.features.kv.versions.storage import Head, TreeDeletion, Version
from registry.features.timeline import storage as timeline
from registry.raft.messages import AnyMessage, HardState, SnapshotMeta
from registry.raft.shell.disk import EngineNotes, ServerIdentity, TrustedStart
from registry.rpc.stream import AnyFrame
from registry.server.secrets import envelope
from registry.server.views.messages import FollowCall, Updates
from registry.state import kv, locks, results
from registry.state.backup import restore
from registry.state.base import ReadOptions
from registry.state.indexes import Indexes
from registry.state.level import FEATURE_LEVEL
from registry.state.machine import SCHEMA
from registry.state.tables import PlainRows, Table
from registry.storage.keys import STATE
from registry.values.fields.levels import Advisory, level_of_field
from support.plugins.packages import REPOSITORY

RECORD = REPOSITORY / "tests/upgrades/testdata/shapes.txt"

#: The roots that neither the schema nor a `Table` lists. The keys must never change.
OTHER_ROOTS: dict[str, Any] = {
    "row of a key": kv.KvEntry,
    "row of a deleted key": kv.Tombstone,
    "row of locks to release": locks.LockRelease,
    "row of the newest version": Head,
    "row of a version": Version,
    "row of a deleted tree": TreeDeletion,
    "row of the last time": Last,
    "row of the timeline": timeline.Entry,
    "row of a fold": timeline.Fold,
    "row of an activity": timeline._Activity,
    "row of a running restore": restore.RestoreProgress,
    "row of a switching restore": restore._Switching,
    "row of restored indexes": Indexes,
    "row of the Raft log": tuple[
        ServerIdentity, HardState, SnapshotMeta, TrustedStart, EngineNotes
    ],
    "options of a read": ReadOptions,
    "bytes of a revision": Revision,
    "bytes of a tree": Tree,
    "bytes of a secret": envelope.Envelope,
    "bytes of a frame": AnyFrame,
    "bytes of consensus": AnyMessage,
    "envelope of a token": TokenEnvelope,
    "envelope of a write": WriteCall,
    "envelope of a read": tuple[ReadCall, ReadAnswer, ReadOnCall],
    "envelope of a dump": tuple[DumpOpened, DumpHandle],
    "envelope of views": tuple[FollowCall, Updates],
    "envelope of a result": tuple[results._Envelope, results._Outcome],
    "envelope of transaction rows": tuple.__class_getitem__(results._ROW_KINDS),
}

#: The kinds of roots. A struct that several of them reach has the rules of the first.
_KINDS = ("bytes", "table", "row", "command", "query", "call", "options", "envelope")
_STORED = ("table", "row")
_UNCHECKED = ("bytes", "envelope")
#: The level of these bytes is checked, because `Prepared.objects_level` repeats it beside them.
_CHECKED_BYTES = ("bytes of a revision", "bytes of a tree")
#: These are never on a disk. Commands are, in the log.
_ONLY_SENT = ("query", "call", "options", "envelope")

#: What is only sent can go in two steps. One release stops sending it, and lists its place here
#: with that release's feature level, as in `{"call facts, probes": 7}`. The next one deletes it.
RETIRED: dict[str, int] = {}

#: The defaults that `omit_defaults` always leaves out. It compares others by identity.
_EMPTY = ("None", "False", "True", "0", "''", "b''", "()", "[]", "{}", "UNSET")

_NEW_TABLE = (
    "is new, and older servers do not have it: write it only in a command of level {0}, or if "
    "`state_level(tx) >= {0}`. FEATURE_LEVEL must be {0}"
)

#: msgpack has a header of one byte for so many fields. msgspec also counts those that it omits.
_SHORT_HEADER_FIELDS = 15

_SIXTEENTH_FIELD = (
    "gets a 16th field, which changes the header of every stored record even if it is not set: "
    "put the field into a struct inside the record, or into a new table with the same key"
)

_LABEL = re.compile(r"@[\w#]+")


def _kind_at(place: str, kind: str) -> str:
    return "table" if place.startswith(_CHECKED_BYTES) else kind


class Shape(NamedTuple):
    """A struct, or a union of tagged structs by tag. A field is `type` or `type = default`."""

    form: str
    fields: dict[str, str]

    @property
    def has_long_header(self) -> bool:
        tags = [each for each in self.form.split() if "=" in each and not each.startswith("level=")]
        return self.form != "union" and len(self.fields) + len(tags) > _SHORT_HEADER_FIELDS


@dataclass
class Shapes:
    level: int
    roots: dict[str, str] = field(default_factory=dict)
    shapes: dict[str, Shape] = field(default_factory=dict)
    #: The level of each shape ("") and of its fields. A record does not need them.
    levels: dict[tuple[str, str], int] = field(default_factory=dict)
    #: The fields that are marked as `Advisory`.
    advisory: set[tuple[str, str]] = field(default_factory=set)
    _labels: dict[Any, str] = field(default_factory=dict)

    @classmethod
    def of(cls, roots: dict[str, Any], level: int) -> Shapes:
        found = cls(level)
        found.roots = {name: found._describe(hint) for name, hint in sorted(roots.items())}
        return found

    @classmethod
    def parse(cls, text: str) -> Shapes:
        head, *lines = text.splitlines()
        found = cls(int(head.rpartition(" ")[2]))
        for name, _, rest in (line.partition(": ") for line in lines):
            if name.startswith("@"):
                form, *fields = rest.split("; ")
                found.shapes[name] = Shape(form, dict(each.split(": ", 1) for each in fields))
            else:
                found.roots[name] = rest
        return found

    def __str__(self) -> str:
        lines = [f"# By tools.releases.release, at feature level {self.level}"]
        lines += [f"{name}: {text}" for name, text in self.roots.items()]
        for label, (form, fields) in sorted(self.shapes.items()):
            lines.append("; ".join([f"{label}: {form}", *map(": ".join, fields.items())]))
        return "\n".join(lines) + "\n"

    def _describe(self, hint: Any) -> str:
        origin = get_origin(hint)
        arguments = get_args(hint)
        if isinstance(origin or hint, TypeAliasType):
            raise TypeError(f"`type {hint}` hides feature levels: use a plain assignment")
        if origin is Annotated:
            # A `Meta` makes the decoder refuse values. A `Bound` is checked only for proposals.
            limits = [repr(each) for each in arguments[1:] if isinstance(each, msgspec.Meta)]
            return " ".join([self._describe(arguments[0]), *limits])
        if origin in (Union, UnionType):
            return self._union(arguments)
        if origin is Literal or (isinstance(hint, type) and issubclass(hint, enum.Enum)):
            values = arguments or [each.value for each in hint]
            return f"one of({', '.join(sorted(map(repr, values)))})"
        if origin is not None:
            return f"{origin.__name__}[{', '.join(map(self._describe, arguments))}]"
        if _is_struct(hint):
            return self._struct(hint)
        if hasattr(hint, "_fields"):  # a named tuple
            return self._describe(tuple.__class_getitem__(tuple(get_type_hints(hint).values())))
        plain = {NoneType: "None", None: "None", ...: "...", Any: "Any", object: "Any"}
        if hint not in plain and hint.__module__.startswith("registry"):
            raise TypeError(f"the fields of {hint} would not be recorded: make it a struct")
        return plain.get(hint) or str(hint.__name__)

    def _label(self, key: Any, name: str) -> str:
        taken = sum(each.partition("#")[0] == f"@{name}" for each in self._labels.values())
        self._labels[key] = f"@{name}#{taken + 1}" if taken else f"@{name}"
        return self._labels[key]

    def _union(self, members: tuple[Any, ...]) -> str:
        tagged = frozenset(each for each in members if _is_struct(each) and _tag(each))
        parts = [self._describe(each) for each in members if each not in tagged]
        if tagged and tagged not in self._labels:
            label = self._label(tagged, "union")
            kinds = sorted(tagged, key=_tag)
            self.shapes[label] = Shape("union", {_tag(each): self._struct(each) for each in kinds})
            self.levels |= {(label, _tag(each)): _level(each) for each in kinds}
        parts += [self._labels[tagged]] if tagged else []
        return " | ".join(sorted(parts, key=lambda part: _LABEL.sub("@", part)))

    def _struct(self, kind: type[msgspec.Struct]) -> str:
        if kind in self._labels:
            return self._labels[kind]
        label = self._label(kind, kind.__name__)
        config = kind.__struct_config__
        form = ["array" if config.array_like else "map"]
        form += ["omit_defaults"] * config.omit_defaults
        form += ["forbid_unknown_fields"] * config.forbid_unknown_fields
        form += [f"{config.tag_field}={_tag(kind)}"] * bool(_tag(kind))
        form += [f"level={_level(kind)}"] * (_level(kind) > 1)
        self.shapes[label], self.levels[label, ""] = Shape(" ".join(form), {}), _level(kind)
        for each in msgspec.structs.fields(kind):
            self.shapes[label].fields[each.encode_name] = self._describe(each.type) + _default(each)
            self.levels[label, each.encode_name] = level_of_field(each)
            if Advisory in getattr(each.type, "__metadata__", ()):
                self.advisory.add((label, each.encode_name))
        return label


def _is_struct(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, msgspec.Struct)


def _tag(kind: Any) -> str:
    tag = kind.__struct_config__.tag
    return "" if tag is None else str(tag)


def _level(kind: Any) -> int:
    level = getattr(kind, "level", 1)
    return level if type(level) is int else 1


def _default(info: FieldInfo) -> str:
    if info.required:
        return ""
    factory = info.default_factory
    value = info.default if factory is msgspec.NODEFAULT else factory()
    if isinstance(value, msgspec.Struct):  # its own defaults are in its own line
        own = {each.name: each.default for each in msgspec.structs.fields(value)}
        given = msgspec.structs.asdict(value).items()
        return f" = struct({', '.join(f'{k}={v!r}' for k, v in given if v != own[k])})"
    return f" = {value.value if isinstance(value, enum.Enum) else value!r}"


def _definitions() -> Iterator[Any]:
    for name in ("state", "calls", "server", "features"):
        package = import_module(f"registry.{name}")
        for found in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            yield from list(vars(import_module(found.name)).values())


def present() -> Shapes:
    register_state()
    roots = dict(OTHER_ROOTS)
    for word, kinds in (("command", SCHEMA.commands), ("query", SCHEMA.queries)):
        for kind in kinds:
            roots[f"{word} {_tag(kind)}"] = _with_result(kind, results.result_type(kind))
    for each in _definitions():
        if isinstance(each, Table):
            roots[_table_root(each.prefix)] = each.decode.__self__.type  # type: ignore[attr-defined]
        elif isinstance(each, PlainRows):
            # Their structs are in `OTHER_ROOTS`.
            roots |= dict.fromkeys(map(_table_root, each.readers), bytes)
        elif each is DumpCall:
            roots[f"call {each.method}"] = each
        elif each is StaleDumpCall:
            roots[f"call {each.method}"] = _with_result(each, StaleDumpOpened)
        elif _is_call(each):
            roots[f"call {each.method}"] = _with_result(each, _answer_type(each))
    return Shapes.of(roots, FEATURE_LEVEL)


def _table_root(prefix: bytes) -> str:
    return "table " + prefix.removeprefix(STATE).rstrip(b"\0").decode()


def _with_result(kind: Any, result: Any) -> Any:
    return tuple.__class_getitem__((kind, result))


def _is_call(kind: Any) -> bool:
    is_call = _is_struct(kind) and issubclass(kind, Call) and "method" in vars(kind)
    return is_call and kind not in (CommandCall, QueryCall)  # these send envelopes


def differences(old: Shapes, new: Shapes) -> dict[str, str]:
    """Return the places at which `new` cannot work beside `old`, each with its remedy."""
    return dict(_Comparison(old, new).of_roots())


@dataclass
class _Comparison:
    old: Shapes
    new: Shapes
    seen: set[tuple[str, str]] = field(default_factory=set)

    def of_roots(self) -> Iterator[tuple[str, str]]:
        old = self.old.roots
        new = self.new.roots
        for name in sorted(old | new, key=lambda name: _KINDS.index(name.split()[0])):
            kind = name.split()[0]
            if name not in new:
                yield from self._of_removal(name, kind)
            elif name in old:
                yield from self._of_types(name, kind, old[name], new[name])
            elif kind in ("command", "query", "call"):
                level = self.new.levels[_LABEL.findall(new[name])[0], ""]
                if error := self._level_error(level, "`level = {}` in its class"):
                    yield name, error
            elif kind in _STORED and self.new.level <= self.old.level:
                yield name, _NEW_TABLE.format(self.old.level + 1)

    def _of_types(self, place: str, kind: str, old: str, new: str) -> Iterator[tuple[str, str]]:
        if _LABEL.sub("@", old) != _LABEL.sub("@", new):
            yield place, f"was `{old}`, and is `{new}`: keep it, and add a new field instead"
            return
        for labels in zip(_LABEL.findall(old), _LABEL.findall(new), strict=True):
            if labels not in self.seen:
                self.seen.add(labels)
                yield from self._of_shapes(place, kind, *labels)

    def _of_shapes(self, place: str, kind: str, was: str, label: str) -> Iterator[tuple[str, str]]:
        old = self.old.shapes[was]
        new = self.new.shapes[label]
        if old.form != new.form:
            yield place, f"had the form `{old.form}`, and has `{new.form}`: keep the form"
        if kind in _STORED and new.has_long_header and not old.has_long_header:
            yield place, _SIXTEENTH_FIELD
        kept = [name for name in old.fields if name in new.fields]
        order = [name for name in new.fields if name in kept or new.form.startswith("array")]
        has_moved = old.form.startswith("array") and list(old.fields)[: len(kept)] != kept
        if has_moved or order[: len(kept)] != kept:
            yield place, "has its fields in another order: keep it, and add new ones at the end"
        for name in old.fields | new.fields:
            inner = f"{place}, {name}"
            if name not in new.fields:
                yield from self._of_removal(inner, kind)
            elif name in old.fields:
                yield from self._of_types(inner, kind, old.fields[name], new.fields[name])
            elif error := self._addition_error(_kind_at(place, kind), label, name):
                yield inner, error

    def _of_removal(self, place: str, kind: str) -> Iterator[tuple[str, str]]:
        if kind not in _ONLY_SENT:
            yield place, "is gone, but stored data has it: keep it for good"
        elif RETIRED.get(place, self.old.level + 1) > self.old.level:
            yield place, "is gone, but the last release sends it: keep it, and see `RETIRED`"

    def _addition_error(self, kind: str, label: str, name: str) -> str | None:
        (form, fields), level = self.new.shapes[label], self.new.levels[label, name]
        is_advice = kind in ("query", "call", "envelope") and (label, name) in self.new.advisory
        if kind in _UNCHECKED and not is_advice:
            return "is new, where no level is checked: put it into a command, query or call"
        if form == "union":
            return self._level_error(level, "`level = {}` in its class")
        default = fields[name].partition(" = ")[2]
        if default not in _EMPTY:
            return f"is new, and needs one of these defaults: {' '.join(_EMPTY)}"
        is_omitted = form.startswith("map") and ("omit_defaults" in form or default == "UNSET")
        if kind in _STORED and not is_omitted:
            remedy = "use the default UNSET" if form.startswith("map") else "use a new table"
            return f"is new, and changes the stored bytes even if it is not set: {remedy}"
        if is_advice:
            return None
        return self._level_error(level, "`Annotated[…, Since({})]`")

    def _level_error(self, level: int, declaration: str) -> str | None:
        if self.old.level < level <= self.new.level:
            return None
        wanted = self.old.level + 1
        remedy = f"declare {declaration.format(wanted)}. FEATURE_LEVEL must be {wanted}"
        return f"is new, and older servers do not know it: {remedy}"
