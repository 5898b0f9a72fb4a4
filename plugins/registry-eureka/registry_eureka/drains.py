"""Eureka's overrides of a status are drains. The end of a drain's reason names the status."""

from __future__ import annotations

import re
from collections.abc import Callable

from msgspec.structs import replace
from starlette.exceptions import HTTPException

from registry.errors import Unavailable
from registry.plugin_api import Api
from registry.values.leases import lease_node
from registry.values.overrides import Override, Target

_MARK = re.compile(r"(?:; )?Eureka status (DOWN|STARTING|OUT_OF_SERVICE)$")
#: A write is repeated only if another one has changed the same record.
_TRIES = 8
#: With this much of an earlier reason, the mark fits into the limit of a reason.
_REASON_LENGTH_MAX = 990


def status_in(reason: str) -> str | None:
    """The status, if the drain with this reason was set through Eureka's API."""
    found = _MARK.search(reason)
    return found[1] if found else None


async def set_status(api: Api, target: Target, status: str) -> None:
    """Drain an instance, or with UP or UNKNOWN end its drain. Weights and tags stay."""

    def drained(old: Override) -> Override:
        if old.drained and not status_in(old.reason):
            return old  # it stays the operator's drain, which no cancellation ends
        reason = f"{_lifted(old).reason[:_REASON_LENGTH_MAX]}; Eureka status {status}"
        return replace(old, drained=True, reason=reason.removeprefix("; "))

    if status in ("UP", "UNKNOWN"):
        for each in _targets(target):
            await _change(api, each, _lifted)
        return
    for each in _targets(target):
        if not ((old := await api.overrides.get(each)) and old.expires_ms):
            await _change(api, each, drained)
            return
    raise HTTPException(409, "The status would expire with this instance's override: remove that")


async def end_own(api: Api, target: Target) -> None:
    """End a drain only if it was set through Eureka's API."""
    for each in _targets(target):
        await _change(api, each, lambda old: _lifted(old) if status_in(old.reason) else old)


def _targets(target: Target) -> list[Target]:
    """A status must not expire. A leased instance has a second target, for when the first does."""
    return [target] if target.node else [target, replace(target, node=lease_node(target.service))]


def _lifted(old: Override) -> Override:
    return replace(old, drained=False, reason=_MARK.sub("", old.reason))


async def _change(api: Api, target: Target, change: Callable[[Override], Override]) -> None:
    for _ in range(_TRIES):
        old = await api.overrides.get(target) or Override(target=target)
        new = change(old)
        # Eureka's clients cannot be asked whether the last instance may go.
        if new == old or await api.overrides.put(new, force=True, cas=old.modify_index):
            return
    raise Unavailable("other requests keep changing the override of this instance")
