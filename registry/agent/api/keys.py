"""`api.kv`: keys, locks and transactions."""

from collections.abc import Iterable, Sequence
from functools import partial

import msgspec

from registry.agent.api.actor import Actor
from registry.agent.api.arguments import name_bytes, value_bytes
from registry.enums import Access
from registry.errors import Rejected, TooLarge, TransactionFailed
from registry.plugin_api import Entry, KeyOperation, Read
from registry.state import kv, lock_commands, txn
from registry.state.key_listings import KvKeys, KvList


def _text(key: bytes) -> str:
    return key.decode("utf-8", "surrogateescape")


class AgentKeys(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Keys`."""

    _actor: Actor

    def get(self, key: str) -> Read[Entry | None]:
        return self._actor.read(
            kv.KvGet(key=name_bytes(key)),
            partial(self._require, key, "read"),
            lambda found: None if found is None else public_entry(key, found),
        )

    def list(self, prefix: str) -> Read[Sequence[Entry]]:
        query = KvList(prefix=name_bytes(prefix))
        return self._actor.read(query, partial(self._require_some, prefix), self._entries)

    def keys(self, prefix: str, *, separator: str = "") -> Read[Sequence[str]]:
        def readable(names: Iterable[bytes]) -> Sequence[str]:
            declared = self._actor.declared()
            return [
                _text(name)
                for name in names
                if declared.allows("key", name, "read")
                or (query.separator and name.endswith(query.separator, len(query.prefix))
                    and not declared.hides_all("key", name))
            ]  # fmt: skip

        query = KvKeys(prefix=name_bytes(prefix), separator=name_bytes(separator))
        return self._actor.read(query, partial(self._require_some, prefix), readable)

    async def put(self, key: str, value: bytes, *, flags: int = 0, cas: int | None = None) -> bool:
        self._require(key, "write")
        stored = self._value(key, value)
        return bool(
            await self._actor.write(
                kv.KvSet(key=name_bytes(key), value=stored, flags=flags)
                if cas is None
                else kv.KvCas(key=name_bytes(key), value=stored, flags=flags, index=cas)
            )
        )

    async def delete(self, key: str, *, cas: int | None = None) -> bool:
        self._require(key, "write")
        raw = name_bytes(key)
        command = kv.KvDelete(key=raw) if cas is None else kv.KvDeleteCas(key=raw, index=cas)
        return await self._actor.write(command)

    async def delete_tree(self, prefix: str) -> None:
        self._require_tree(prefix)
        await self._actor.write(kv.KvDeleteTree(prefix=name_bytes(prefix)))

    async def acquire(self, key: str, session: str, value: bytes = b"", *, flags: int = 0) -> bool:
        self._require(key, "write")
        stored = self._value(key, value)
        command = lock_commands.KvLock(
            key=name_bytes(key), value=stored, flags=flags, session=session
        )
        return await self._actor.write(command)

    async def release(self, key: str, session: str, value: bytes = b"", *, flags: int = 0) -> bool:
        self._require(key, "write")
        stored = self._value(key, value)
        command = lock_commands.KvUnlock(
            key=name_bytes(key), value=stored, flags=flags, session=session
        )
        return await self._actor.write(command)

    async def transaction(self, operations: Sequence[KeyOperation]) -> Sequence[Entry]:
        if len(operations) > txn.OPERATIONS_MAX:
            raise TooLarge(f"{txn.TOO_MANY} ({len(operations)} > {txn.OPERATIONS_MAX})")
        limits = self._actor.agent.config.limits
        limit = max(limits.txn_max_req_len, limits.kv_max_value_size)
        if (size := sum(len(value_bytes(each.value)) for each in operations)) > limit:
            raise TooLarge(f"the values of the transaction are too large ({size} > {limit} bytes)")
        given = tuple(map(self._operation, operations))
        outcome: txn.TxnOutcome
        if any(map(txn.is_write, given)):
            outcome = await self._actor.write(txn.Txn(operations=given))
        else:
            query = txn.TxnRead(operations=given)
            outcome = (await self._actor.fetch(query)).value
        if outcome.errors:
            raise TransactionFailed({each.op_index: each.what for each in outcome.errors})
        return self._entries((each.key, each.entry) for each in outcome.results)

    def _operation(self, given: KeyOperation) -> txn.KvOperation:
        if given.verb == "get-tree":
            self._require_some(given.key)
        elif given.verb == "delete-tree":
            self._require_tree(given.key)
        else:
            is_read = given.verb in ("get", "check-index", "check-session")
            self._require(given.key, "read" if is_read else "write")
        return txn.KvOperation(
            verb=given.verb,
            key=name_bytes(given.key),
            value=self._value(given.key, given.value),
            flags=given.flags,
            index=given.index,
            session=given.session,
        )

    def _require(self, key: str, access: Access) -> None:
        if not name_bytes(key):
            raise Rejected("Missing key name")
        self._actor.reaches("key", key)
        self._actor.require("key", key, access)

    def _require_some(self, prefix: str) -> None:
        self._actor.reaches("prefix", prefix)
        self._actor.require_some("key", prefix)

    def _require_tree(self, prefix: str) -> None:
        self._actor.reaches("prefix", prefix)
        self._actor.require("key", prefix, "write-tree")

    def _value(self, key: str, value: bytes) -> bytes:
        value = value_bytes(value)
        size = len(value)
        limit = self._actor.agent.config.limits.kv_max_value_size
        if size > limit:
            raise TooLarge(f"the value for key {key!r} is too large ({size} > {limit} bytes)")
        return value

    def _entries(self, pairs: Iterable[kv.KvPair]) -> Sequence[Entry]:
        allows = self._actor.declared().allows
        return [public_entry(_text(key), each) for key, each in pairs if allows("key", key, "read")]


def public_entry(key: str, stored: kv.KvEntry) -> Entry:
    return Entry(
        key=key,
        value=stored.value,
        flags=stored.flags,
        session=stored.session,
        lock_index=stored.lock_index,
        create_index=stored.create_index,
        modify_index=stored.modify_index,
    )
