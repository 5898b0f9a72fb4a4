"""`Schema`: the tables, commands and queries that make up the replicated state.

The one instance is `registry.state.machine.SCHEMA`. It starts with the core's modules. Built-in
features add theirs through their `state_hook`, before any state is opened. That includes
disabled features, so all servers of one version have the same schema.

The parts of a module are found by their types, so their names do not matter: subclasses of
`Command` and `Query`, and values of `Table`, `PlainRows`, `SecretRows`, `UnfinishedRows`,
`Listener`, `NeededStep`, and `ConsulRecords`.
"""

from collections.abc import Callable, Iterable
from functools import cached_property
from types import ModuleType
from typing import Any, Union

import msgspec

from registry.state.acl.rechecked import Rechecked
from registry.state.base import Command, Listener, NeededStep, Query, Transaction
from registry.state.secret_rows import SECRET_TABLES, SecretRows


class Schema:
    """The modules of the state, and the types that they define, sorted by tag."""

    def __init__(self, *modules: ModuleType) -> None:
        self.modules: tuple[ModuleType, ...] = ()
        self.commands: tuple[type[Command], ...] = ()
        self.queries: tuple[type[Query], ...] = ()
        #: The function of each `Listener`. They run inside `apply`, in this order.
        self.listeners: tuple[Callable[[Transaction], None], ...] = ()
        #: `listeners` without the `CatalogListener`s, for commands that leave the catalog alone.
        self.general_listeners: tuple[Callable[[Transaction], None], ...] = ()
        #: The encoded tags of slow commands, to recognize them without decoding. A tag starts at
        #: the second byte of an entry.
        self.slow_prefixes: tuple[bytes, ...] = ()
        self.needed_steps: tuple[NeededStep, ...] = ()
        self.add(*modules)

    def add(self, *modules: ModuleType) -> None:
        """Add the tables, commands and queries of these modules. Known modules are ignored."""
        new = tuple(module for module in dict.fromkeys(modules) if module not in self.modules)
        if not new:
            return
        self.modules += new
        commands = _tagged(Command, self.modules)
        self.commands = tuple(sorted((*commands, Rechecked.for_decoding(commands)), key=_tag))
        self.queries = tuple(sorted(_tagged(Query, self.modules), key=_tag))
        self.slow_prefixes = tuple(
            msgspec.msgpack.encode({"type": _tag(kind)})[1:] for kind in commands if kind.is_slow
        )
        listeners = declared_in(self.modules, Listener)
        self.listeners = tuple(each.run for each in listeners)
        self.general_listeners = tuple(each.run for each in listeners if type(each) is Listener)
        self.needed_steps = tuple(declared_in(self.modules, NeededStep))
        tables = {*SECRET_TABLES, *declared_in(new, SecretRows)}
        SECRET_TABLES[:] = sorted(tables, key=lambda each: each.prefix)
        for decoder in ("command_decoder", "query_decoder"):
            vars(self).pop(decoder, None)

    @cached_property
    def command_decoder(self) -> msgspec.msgpack.Decoder[Any]:
        return msgspec.msgpack.Decoder(Union[self.commands])  # noqa: UP007 - built from a tuple

    @cached_property
    def query_decoder(self) -> msgspec.msgpack.Decoder[Any]:
        return msgspec.msgpack.Decoder(Union[self.queries])  # noqa: UP007 - built from a tuple

    def has_command(self, tag: str) -> bool:
        return any(_tag(kind) == tag for kind in self.commands)


def declared_in[T](modules: Iterable[ModuleType], kind: type[T]) -> list[T]:
    """Return the modules' variables of type `kind`, in order and without duplicates."""
    values = (value for module in modules for value in vars(module).values())
    return list({id(value): value for value in values if isinstance(value, kind)}.values())


def _subclasses(base: type[Any], modules: tuple[ModuleType, ...]) -> list[type[Any]]:
    return [
        kind
        for module in modules
        for kind in vars(module).values()
        if isinstance(kind, type) and issubclass(kind, base) and kind.__module__ == module.__name__
        if kind is not base
    ]


def _tagged(base: type[Any], modules: tuple[ModuleType, ...]) -> list[type[Any]]:
    # Skip base classes, whose tag defaults to the class name.
    return [kind for kind in _subclasses(base, modules) if _tag(kind) != kind.__name__]


def _tag(kind: type[msgspec.Struct]) -> str:
    return str(kind.__struct_config__.tag)
