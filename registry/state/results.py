"""Encodes the results of commands and queries, for answers from another server.

The return annotation of `apply`, `run` or `find`, or the row type of a `Listing`, determines the
decoder, so a new command or query needs no code here. Any result can be a `Refused` instead. Only
the rows of a transaction need a special form: they are records of several types, which MessagePack
does not distinguish.
"""

import functools
import types
import typing
from collections.abc import Callable
from typing import Any, Final

import msgspec

from registry.errors import Corrupt
from registry.state.base import Command, Listing, Query, Refused
from registry.state.lists.memory import Decode
from registry.state.lists.pages import page_decoder
from registry.state.txn import KvResult, TxnError, TxnOutcome
from registry.values.catalog import Check, Node, Service
from registry.values.fields.annotations import return_type

_encoder = msgspec.msgpack.Encoder()


class _Row(msgspec.Struct, frozen=True, array_like=True):
    """One result of a transaction on the wire. `kind` is its type's position in `_ROW_KINDS`."""

    kind: int
    record: msgspec.Raw


class _Outcome(msgspec.Struct, frozen=True, array_like=True):
    """A `TxnOutcome` on the wire."""

    rows: tuple[_Row, ...]
    errors: tuple[TxnError, ...]


#: The types of rows, in the order of their numbers on the wire.
_ROW_KINDS: Final[tuple[type[msgspec.Struct], ...]] = (KvResult, Node, Service, Check)
_row_decoders: Final = tuple(msgspec.msgpack.Decoder(kind) for kind in _ROW_KINDS)


class _Envelope(msgspec.Struct, frozen=True, array_like=True):
    """The result of a command or query on the wire: either a refusal or an encoded value."""

    refused: Refused | None
    value: msgspec.Raw


_envelope_decoder = msgspec.msgpack.Decoder(_Envelope)
_NOTHING = msgspec.Raw(_encoder.encode(None))


def encode_result(value: Any) -> bytes:
    """Encode a command's result or a query's value."""
    if isinstance(value, Refused):
        return _encoder.encode(_Envelope(value, _NOTHING))
    if isinstance(value, TxnOutcome):
        value = _to_wire(value)
    return encode_envelope(_encoder.encode(value))


def encode_envelope(value: bytes) -> bytes:
    """Like `encode_result`, for a value that is already encoded."""
    return _encoder.encode(_Envelope(None, msgspec.Raw(value)))


def decode_result[T](kind: type[Command[T] | Query[T]], raw: bytes) -> T | Refused:
    """The decoded result of a command or query of type `kind`.

    Raises `Corrupt` if it is invalid.
    """
    try:
        envelope = _envelope_decoder.decode(raw)
        if envelope.refused is not None:
            return envelope.refused
        value: T = value_decoder(kind)(envelope.value)
        return value
    except (msgspec.MsgspecError, UnicodeDecodeError, IndexError) as error:
        raise Corrupt(f"not a result of {kind.__name__}: {error}") from error


def result_type(kind: type[Command] | type[Query]) -> Any:
    """The type of the result of a command or query, without `Refused`."""
    if issubclass(kind, Command):
        found = return_type(kind.apply)
    elif issubclass(kind, Listing):
        found = types.GenericAlias(list, kind.row_type())
    else:  # a query returns (index, value); take the type of the value
        run = kind.run_as if kind.run is Query.run else kind.run
        _, found = typing.get_args(return_type(getattr(kind, "find", run)))
    if typing.get_origin(found) in (typing.Union, types.UnionType):
        left = tuple(each for each in typing.get_args(found) if each is not Refused)
        return typing.Union[left]  # noqa: UP007 - built from a tuple
    return found


@functools.cache
def value_decoder(kind: type[Command] | type[Query]) -> Callable[[msgspec.Raw], Any]:
    """Return a function that decodes the successful result of a command or query of this type."""
    wanted = result_type(kind)
    if wanted is TxnOutcome:
        decode = msgspec.msgpack.Decoder(_Outcome).decode
        return lambda raw: _from_wire(decode(raw))
    return msgspec.msgpack.Decoder(wanted).decode


@functools.cache
def pages_decoder(kind: type[Query]) -> Decode[Any]:
    """Return the decoder of the pages of a query whose result is a list."""
    return page_decoder(typing.get_args(result_type(kind))[0])


def encoded_value(raw: bytes) -> bytes:
    """Return the value in the result of `encode_envelope`. Raises `Corrupt` if it is invalid."""
    try:
        return bytes(_envelope_decoder.decode(raw).value)
    except msgspec.MsgspecError as error:
        raise Corrupt(f"not a result: {error}") from error


def _to_wire(outcome: TxnOutcome) -> _Outcome:
    rows = tuple(
        _Row(_ROW_KINDS.index(type(record)), msgspec.Raw(_encoder.encode(record)))
        for record in outcome.results
    )
    return _Outcome(rows, outcome.errors)


def _from_wire(outcome: _Outcome) -> TxnOutcome:
    results = tuple(_row_decoders[row.kind].decode(row.record) for row in outcome.rows)
    return TxnOutcome(results=results, errors=outcome.errors)
