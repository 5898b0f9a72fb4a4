"""Rolls keys back to the values that they had at an earlier point.

A rollback is one ordinary transaction, so permissions and validators apply as for any write. It
uses `cas` and `delete-cas`: if a key has changed since the plan was made, nothing is written.

The keys of locks and semaphores are never changed, because a second session could then take a lock
that the first still uses.
"""

from dataclasses import dataclass, field
from typing import Final

from registry.client_rules.locks import LOCK_FLAGS, SEMAPHORE_FLAGS
from registry.features.kv.versions.queries import CompareVersions, Difference
from registry.features.kv.versions.restore_keys import RestoreKeys
from registry.http.api import ApiRequest
from registry.http.operations import ErrorResponse
from registry.http.reads import ask
from registry.http.responses.errors import accepted
from registry.state.base import WOULD_SUCCEED, WriteOrigin
from registry.state.key_listings import KvList
from registry.state.kv import KvGet
from registry.state.txn import KvOperation

LOST: Final = ErrorResponse(
    409, 'cannot roll back "…": …; nothing was rolled back; `partial` leaves such keys as they are'
)
TOO_MANY: Final = ErrorResponse(
    400,
    "more has changed than fits into one transaction (1000 keys, 896 KiB): "
    "roll back narrower prefixes, one after the other",
)
OVERTAKEN: Final = ErrorResponse(409, "a key was changed meanwhile, retry: …")

_LOCKING_FLAGS: Final = (LOCK_FLAGS, SEMAPHORE_FLAGS)
_IS_LOCK: Final = "it belongs to a lock or a semaphore"


@dataclass(slots=True)
class Plan:
    changes: list[Difference] = field(default_factory=list)
    #: The keys that cannot be restored, each with the reason.
    left: list[tuple[bytes, str]] = field(default_factory=list)


async def make_plan(request: ApiRequest, query: CompareVersions, *, is_partial: bool) -> Plan:
    """Plan the writes of a rollback.

    Raises `HttpError` if they are too many, or if a key cannot be restored without `is_partial`.
    """
    page = accepted((await ask(request, query)).value)
    if page.has_more:
        raise TOO_MANY.error()
    plan = Plan()
    # A lock that is taken after this read changes its key's index, so the write fails.
    locks = await _lock_keys(request, query) if page.differences else set()
    for each in page.differences:
        if each.key in locks or (each.before and each.before.version.flags in _LOCKING_FLAGS):
            if not (query.is_prefix or is_partial):
                raise LOST.error(each.key, _IS_LOCK)
            plan.left.append((each.key, _IS_LOCK))
        elif (obstacle := _obstacle(each)) is None:
            plan.changes.append(each)
        elif is_partial:
            plan.left.append((each.key, obstacle))
        else:
            raise LOST.error(each.key, obstacle)
    return plan


async def write_plan(request: ApiRequest, plan: Plan, origin: WriteOrigin) -> None:
    """Carry out a plan. Raises `HttpError` if it is refused, or a key has changed since."""
    if not plan.changes:
        return
    command = RestoreKeys(operations=tuple(map(_operation, plan.changes)), origin=origin)
    if (result := await request.caller.write(command)) != WOULD_SUCCEED:
        outcome = accepted(result)
        if outcome.errors:
            raise OVERTAKEN.error(outcome.errors[0].what)


async def _lock_keys(request: ApiRequest, query: CompareVersions) -> set[bytes]:
    if query.is_prefix:
        pairs = (await ask(request, KvList(prefix=query.key))).value
    else:
        found = (await ask(request, KvGet(key=query.key))).value
        pairs = [(query.key, found)] if found else []
    return {key for key, entry in pairs if entry.session or entry.flags in _LOCKING_FLAGS}


def _obstacle(difference: Difference) -> str | None:
    if difference.is_unknown:
        return "its version at that point was trimmed"
    if difference.before and difference.before.is_erased:
        return "its value at that point was erased"
    return None


def _operation(difference: Difference) -> KvOperation:
    key = difference.key
    old = difference.before
    index = difference.current_index
    if old is None:
        return KvOperation(verb="delete-cas", key=key, index=index)
    return KvOperation(verb="cas", key=key, value=old.value, flags=old.version.flags, index=index)
