"""Writes the values that keys had at an earlier point back, with transactions.

So permissions and validators judge a rollback like any other write. Each operation names the write
that it replaces (`cas`, `delete-cas`): a transaction changes the state that it was planned for, or
nothing.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from registry.errors import RegistryError
from registry.features.kv.versions.queries import (
    CompareVersions,
    Difference,
    DifferencePage,
)
from registry.features.kv.versions.restoring import KEYS_MAX, RestoreKeys
from registry.features.kv.versions.storage import Point
from registry.http.api import ApiRequest, HttpError
from registry.http.errors import accepted, to_response
from registry.http.operations import ErrorResponse
from registry.http.reads import ask
from registry.runtime.shares import error_for_caller
from registry.state.base import WOULD_SUCCEED, WriteOrigin
from registry.state.txn import KvOperation, TxnOutcome

#: An outcome names at most so many changed keys, and as many that were left.
NAMED_MAX: Final = 1000

LOST: Final = ErrorResponse(
    409, 'cannot roll back "…": …; nothing was rolled back; `partial` leaves such keys as they are'
)
TOO_MANY: Final = ErrorResponse(
    400,
    "… keys differ, more than fits in one transaction: narrow the prefix, or allow several "
    "with `chunked`, which is not atomic",
)
OVERTAKEN: Final = ErrorResponse(409, "a key was changed meanwhile, retry: …")


@dataclass(slots=True)
class Outcome:
    """What a rollback changes: each key with the index of its restored version, None if deleted."""

    steps: list[tuple[bytes, int | None]] = field(default_factory=list)
    count: int = 0
    #: The keys that it cannot restore, each with the reason.
    left: list[tuple[bytes, str]] = field(default_factory=list)
    left_count: int = 0
    transactions: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollback:
    """One request to roll back a key or a prefix."""

    request: ApiRequest
    origin: WriteOrigin
    key: bytes
    is_prefix: bool
    to: Point
    is_chunked: bool
    is_partial: bool

    async def run(self) -> Outcome:
        """Plan everything, then write. Raises `HttpError`, which says how much was written."""
        plan, only = Outcome(), list[Difference]()
        async for differences in self._chunks(plan):
            only = differences
        if plan.transactions > 1 and not self.is_chunked:
            raise TOO_MANY.error(plan.count)
        if plan.transactions <= 1:
            if only:
                await self._write(only)
            return plan
        if self.origin.is_dry_run:  # a later chunk may be valid only after the earlier ones
            return plan
        outcome, done = Outcome(), 0
        try:
            async for differences in self._chunks(outcome):  # all values may not fit into memory
                await self._write(differences)
                done = outcome.count
        except RegistryError as error:
            text = f"{error} ({done} of {plan.count} keys were rolled back before)"
            raise HttpError(to_response(error_for_caller(error)).status, text) from error
        return outcome

    async def _chunks(self, outcome: Outcome) -> AsyncIterator[list[Difference]]:
        """Yield the differences for each transaction, and note them in `outcome`."""
        query = CompareVersions(
            key=self.key, is_prefix=self.is_prefix, before=self.to, limit=KEYS_MAX
        )
        while True:
            page: DifferencePage = accepted((await ask(self.request, query)).value)
            if chunk := [each for each in page.differences if self._note(each, outcome)]:
                outcome.transactions += 1
                yield chunk
            if page.next_key is None:
                return
            query = replace(query, start=page.next_key)

    def _note(self, difference: Difference, outcome: Outcome) -> bool:
        """Returns whether the key can be restored."""
        key, old = difference.key, difference.before
        if (obstacle := self._obstacle(difference)) is None:
            outcome.count += 1
            if len(outcome.steps) < NAMED_MAX:
                outcome.steps.append((key, old.version.index if old else None))
            return True
        if not self.is_partial:
            raise LOST.error(key, obstacle)
        outcome.left_count += 1
        if len(outcome.left) < NAMED_MAX:
            outcome.left.append((key, obstacle))
        return False

    def _obstacle(self, difference: Difference) -> str | None:
        if difference.is_unknown:
            return "its version at that point was trimmed"
        if (old := difference.before) is None:
            return None
        if old.is_erased:
            return "its value at that point was erased"
        return None

    async def _write(self, differences: list[Difference]) -> None:
        operations = tuple(map(self._operation, differences))
        result = await self.request.agent.write(
            RestoreKeys(operations=operations, origin=self.origin)
        )
        if result != WOULD_SUCCEED:
            outcome: TxnOutcome = accepted(result)
            if outcome.errors:
                raise OVERTAKEN.error(outcome.errors[0].what)

    def _operation(self, difference: Difference) -> KvOperation:
        key, old = difference.key, difference.before
        replaced = difference.after.version.index if difference.after else 0
        if old is None:
            return KvOperation(verb="delete-cas", key=key, index=replaced)
        return KvOperation(
            verb="cas", key=key, value=old.value, flags=old.version.flags, index=replaced
        )
