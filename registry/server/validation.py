"""Lets plugins check KV writes before they are proposed, on the server that received them.

With access control they run on the leader instead, after it has checked the token.

A validator refuses a write by raising `WriteRefused`; the client gets its text and status. Any
other exception is a failure of the plugin, and the validator's `on_failure` decides. Nothing of
this is replicated: the log contains only the accepted writes.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from registry.hooks import KvValidator, KvWrite, Origin, WriteRefused
from registry.state import base
from registry.state.base import Command, Refused
from registry.state.kv import (
    KvCas,
    KvDelete,
    KvDeleteCas,
    KvDeleteTree,
    KvSet,
    KvValue,
    plain_value,
)
from registry.state.locks import KvLock, KvUnlock
from registry.state.txn import KvOperation, Txn, is_write
from registry.values.quote import quote

#: The error kind that carries the status of a refusal to the HTTP layer.
_KINDS = {400: "bad-request", 403: "forbidden"}

DELETE_TREE = "delete-tree"

#: The name of each command in a `KvWrite`; the same as in transactions.
_VERBS: dict[type[Command], str] = {
    KvSet: "set",
    KvCas: "cas",
    KvLock: "lock",
    KvUnlock: "unlock",
    KvDelete: "delete",
    KvDeleteCas: "delete-cas",
}


@dataclass(slots=True)
class Validators:
    """The validators of one server. A reload of plugins replaces them."""

    active: Sequence[KvValidator]


async def plugin_refusal(
    validators: Sequence[KvValidator], command: Command, secret_keys: Container[bytes] = ()
) -> Refused | None:
    """Return the refusal of a command, or None if all validators accept it."""
    writes = tuple(
        replace(each, secret=True)
        if each.key.encode("utf-8", "surrogateescape") in secret_keys
        else each
        for each in kv_writes(command)
    )
    for validator in validators:
        if any(_concerns(write, validator.prefix) for write in writes):
            try:
                await validator.validate(writes)  # async, because plugin isolation wraps it
            except WriteRefused as refusal:
                kind = _KINDS.get(refusal.status, "bad-request")
                return Refused(_refusal_text(validator, writes, refusal), kind)
    return None


def _refusal_text(validator: KvValidator, writes: Sequence[KvWrite], refusal: WriteRefused) -> str:
    """The validator's own text, unless it could quote a secret."""
    secret = next((write for write in writes if write.secret), None)
    if secret is not None and len(writes) == 1:
        return f"the validator {validator.name} refuses the secret for key {quote(secret.key)}"
    if secret is not None:
        return f"the validator {validator.name} refuses this transaction, which has a secret"
    return refusal.text


def kv_writes(command: Command) -> Iterator[KvWrite]:
    """The KV writes of a command, in order. Reads and checks are left out."""
    origin = public_origin(command.origin)
    if isinstance(command, Txn):
        for operation in command.operations:
            if isinstance(operation, KvOperation) and is_write(operation):
                value = None if operation.verb.startswith("delete") else operation.value
                yield _write(operation.verb, operation.key, value, operation.flags, origin)
    elif isinstance(command, KvSet | KvCas | KvLock | KvUnlock):
        yield _write(_VERBS[type(command)], command.key, command.value, command.flags, origin)
    elif isinstance(command, KvDelete | KvDeleteCas):
        yield _write(_VERBS[type(command)], command.key, None, 0, origin)
    elif isinstance(command, KvDeleteTree):
        yield _write(DELETE_TREE, command.prefix, None, 0, origin)


def public_origin(origin: base.WriteOrigin | None) -> Origin | None:
    """The origin of a write in the form that plugins receive."""
    if origin is None or (origin.agent and not origin.accessor):
        return None
    return Origin(origin.client, origin.reason, origin.identity, origin.accessor)


def _write(
    verb: str, key: bytes, value: KvValue | None, flags: int, origin: Origin | None
) -> KvWrite:
    name = key.decode("utf-8", "surrogateescape")
    plain = None if value is None else plain_value(value)
    return KvWrite(verb=verb, key=name, value=plain, flags=flags, origin=origin)


def _concerns(write: KvWrite, prefix: str) -> bool:
    """Return whether a write is under the prefix, or deletes a tree that contains it."""
    if write.verb == DELETE_TREE and prefix.startswith(write.key):
        return True
    return write.key.startswith(prefix)
