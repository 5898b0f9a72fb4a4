"""Keeps the servers equal while their state is below `TABLE_LEVEL`, and guards the way out of it.

Until that level, each server applies entries with its Python's own Unicode tables. These agree
about the characters of Unicode 14, so the leader keeps newer characters out of the texts that
`apply` folds, parses or classifies.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from registry import characters
from registry.enums import Resource
from registry.errors import FINISH_COMMAND
from registry.redaction import redact_url, redact_urls
from registry.server.long_reads import read_on_snapshot
from registry.server.writing.steps import Proceed, Write
from registry.state.acl.declarations import servers_only
from registry.state.acl.tables import InternalAclCommand
from registry.state.base import Command, Refused, Transaction
from registry.state.level import RaiseLevel
from registry.state.machine import SCHEMA, StateMachine
from registry.state.names import TABLE_LEVEL, NamedRows, unreachable
from registry.storage.store import Reader
from registry.values.catalog import ALIAS_KEYS
from registry.values.sizes.limits import shortened
from registry.values.text.quote import first_few

T = TypeVar("T")

# These lists cannot become incomplete, because a new field needs at least `TABLE_LEVEL`.

#: The fields that hold names or ids.
_NAMES: Final = frozenset(
    {"id", "name", "node", "zone", "service", "services", "service_id", "service_name"}
    | {"check_id", "checks", "node_checks", "instance", "instances", "others", "steps", "app"}
)
#: The fields that hold secrets, rules, or the URLs of checks.
_PARSED: Final = frozenset(("secret", "secret_id", "rules", "http", "grpc", "script_args"))
#: The members of a service's maps that hold names.
_NAMES_IN_MAPS: Final = {"meta": ALIAS_KEYS, "proxy": ("DestinationServiceName",)}

#: The most records that a refusal names.
_NAMED_MAX: Final = 20
#: A token sees these names only if it may read all of these resources.
_RESOURCES: Final[tuple[Resource, ...]] = ("node", "service", "session", "query")


class _Text(NamedTuple):
    field: str
    text: str
    is_lookup: bool  # the command only looks for a record with this name, as a deletion does

    @property
    def is_unsettled(self) -> bool:
        """Whether versions of Python may disagree about the text."""
        if self.text.isascii():
            return False
        if self.is_lookup:
            return self.may_fold_differently and self.field not in _PARSED
        return self.may_fold_differently or bool(characters.first_newer(self.text))

    @property
    def may_fold_differently(self) -> bool:
        return characters.may_fold_differently(self.text.encode(errors="replace"))

    @property
    def may_hide_differently(self) -> bool:
        """Whether the text is a URL in which some version of Python finds a credential."""
        if self.field not in _PARSED:
            return False
        redact = redact_urls if self.field == "script_args" else redact_url
        newer = [ord(each) for each in set(self.text) if characters.first_newer(each)]
        # A Python takes a new character either for a part of a word, or for a sign.
        readings = (self.text.translate(dict.fromkeys(newer, old)) for old in "é§")
        return any(redact(each) != each for each in readings)


def has_new_characters(command: Command) -> bool:
    """Whether a command needs `settle` before it is proposed below `TABLE_LEVEL`."""
    return not is_leaders_own(command) and any(each.is_unsettled for each in _texts(command))


def is_leaders_own(command: Command) -> bool:
    """Whether no client can send the command.

    Its names come from this state or the primary datacenter's. Refusing it would keep an expired
    lease, or a revoked token.
    """
    return type(command).authorize is servers_only or isinstance(command, InternalAclCommand)


def settle(
    command: Command[T], checked: set[str] | None, state: Reader
) -> tuple[Command[T], set[str] | None] | Refused:
    """Return a command that every Python applies alike, with its checked permissions, or refuse.

    A name that a record already has is accepted, so that its checks can still change. Any other
    name in a lookup is replaced by a name that no record has. Otherwise a newer Python would fold
    it into the name of another record, and delete that record. Takes as long as `apply`.
    """
    stored = _stored_names(command, state)
    absent: dict[str, str] = {}
    for each in _texts(command):
        if not each.is_unsettled:
            continue
        if _by_table(each.text) in stored and not each.may_hide_differently:
            continue
        if not each.is_lookup:
            return _refusal(each)
        absent.setdefault(each.text, f"unknown-{uuid.uuid4()}")
    if not absent:
        return command, checked
    if checked is not None:
        parts = (each.partition(":") for each in checked)
        checked = checked | {f"{kind}:{absent.get(name, name)}" for kind, _, name in parts}
    return _renamed(command, absent), checked


def _refusal(found: _Text) -> Refused:
    char = characters.first_newer(found.text)
    subject = f"the character U+{ord(char):04X}" if char else "this use of a capital sigma"
    return Refused(
        f"{subject} in the field {found.field} is newer than Unicode 14, and servers with "
        f"different versions of Python may disagree about it: remove it, or run {FINISH_COMMAND} "
        f"first (it needs feature level {TABLE_LEVEL})",
        "conflict",
    )


def _by_table(name: str) -> str:
    with characters.using("table"):
        return characters.fold(name)


def _texts(value: object, field: str = "", is_lookup: bool = False) -> Iterator[_Text]:
    """Yield the names, ids, secrets, rules and URLs in a command or a record, at any depth."""
    if isinstance(value, str):
        if field in _NAMES or field in _PARSED:
            yield _Text(field, value, is_lookup)
    elif isinstance(value, msgspec.Struct):
        is_lookup = is_lookup or getattr(value, "stores_no_names", False)
        for name in value.__struct_fields__:
            if part := getattr(value, name):
                yield from _texts(part, name, is_lookup)
    elif isinstance(value, (tuple, list)):
        for part in value:
            yield from _texts(part, field, is_lookup)
    elif isinstance(value, dict) and not is_lookup:
        for key in value.keys() & _NAMES_IN_MAPS.get(field, ()):
            yield _Text(key, characters.as_text(value[key]), is_lookup)


def _renamed(value: Any, names: Mapping[str, str], field: str = "") -> Any:
    if isinstance(value, str):
        return names.get(value, value) if field in _NAMES else value
    if isinstance(value, tuple):
        return tuple(_renamed(each, names, field) for each in value)
    if isinstance(value, msgspec.Struct):
        parts = {it: _renamed(getattr(value, it), names, it) for it in value.__struct_fields__}
        return msgspec.structs.replace(value, **parts)
    return value


class _NotingReader:
    """A reader that remembers the rows that were read."""

    def __init__(self, below: Reader) -> None:
        self._below = below
        self.rows: dict[bytes, bytes] = {}

    def get(self, key: bytes) -> bytes | None:
        if (raw := self._below.get(key)) is not None:
            self.rows[key] = raw
        return raw

    def scan(self, *bounds: Any, **options: Any) -> Iterator[tuple[bytes, bytes]]:
        for key, raw in self._below.scan(*bounds, **options):
            self.rows[key] = raw
            yield key, raw


def _stored_names(command: Command, state: Reader) -> set[str]:
    """Try the command on a copy of the state, and return the folded names of the records it met."""
    reader = _NotingReader(state)
    # Untyped data can make a command fail. The servers would then refuse it in any case.
    with suppress(AttributeError, LookupError, TypeError, ValueError):
        command.apply(Transaction(reader))
    return {
        name
        for key, raw in reader.rows.items()
        for rows in SCHEMA.named_rows
        if key.startswith(rows.table.prefix)
        for name in _settled_names(rows, rows.table.decode(raw))
    }


def _settled_names(rows: NamedRows, record: object) -> list[str]:
    """Return the folded names of a stored record that all servers would fold alike.

    Only a stored key tells a server how to fold a new capital (`StateMachine.follows_python`).
    """
    with characters.using("table"):
        names = {characters.fold(it.text): it.may_fold_differently for it in _texts(record)}
        keys = b"".join(rows.keys_of(record))
    has_risky_key = any(is_risky and name.encode() in keys for name, is_risky in names.items())
    return [name for name, is_risky in names.items() if has_risky_key or not is_risky]


async def keep_rows_reachable(machine: StateMachine, write: Write, proceed: Proceed) -> object:
    """The write step that refuses to finish the upgrade while that would hide stored records."""
    assert isinstance(write.command, RaiseLevel)
    if machine.uses_table or write.command.to < TABLE_LEVEL:
        return await proceed(write)
    if not (titles := await read_on_snapshot(machine.snapshot(), _unreachable_titles)):
        return await proceed(write)
    named = first_few(titles, _NAMED_MAX)
    if any(map(write.permissions.hides_some, _RESOURCES)):
        named = "repeat the command with a management token to see them"
    return Refused(
        "cannot finish the upgrade, because it would make records unreachable whose names have "
        f"characters newer than Unicode 14: {named}. Delete these records, finish the upgrade, and "
        "then create them again",
        "conflict",
    )


def _unreachable_titles(state: Reader) -> list[str]:
    return [shortened(each) for each in unreachable(state, SCHEMA.named_rows)]
