"""Eureka's overrides of a status are drains. The label of such a drain names the status."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace
from starlette.exceptions import HTTPException

from registry.errors import Unavailable
from registry.plugin_api import Api
from registry.values.leases import lease_node
from registry.values.overrides import Override, Target

_LABELS = {status: f"eureka:{status}" for status in ("DOWN", "STARTING", "OUT_OF_SERVICE")}
#: By the label of a drain that was set through Eureka's API.
STATUSES = {label: status for status, label in _LABELS.items()}
#: A write is repeated only if another one has changed the same record.
_TRIES = 8


async def set_status(api: Api, target: Target, status: str) -> None:
    """Drain an instance, or with UP or UNKNOWN end that drain. What an operator has set stays."""

    def drained(old: Override) -> Override:
        if _lifted(old).drained:
            return old
        return replace(old, drained=True, drain_label=_LABELS[status])

    if status not in _LABELS:
        await end_own(api, target)
        return
    for each in _targets(target):
        if not ((old := await api.overrides.get(each)) and old.expires_ms):
            await _change(api, each, drained)
            return
    raise HTTPException(409, "The status would expire with this instance's override: remove that")


async def end_own(api: Api, target: Target) -> None:
    """End a drain only if it was set through Eureka's API."""
    for each in _targets(target):
        await _change(api, each, _lifted)


def _targets(target: Target) -> list[Target]:
    """A status must not expire. A leased instance has a second target, for when the first does."""
    return [target] if target.node else [target, replace(target, node=lease_node(target.service))]


def _lifted(old: Override) -> Override:
    return replace(old, drained=False, drain_label="") if old.drain_label in STATUSES else old


async def _change(api: Api, target: Target, change: Callable[[Override], Override]) -> None:
    for _ in range(_TRIES):
        old = await api.overrides.get(target) or Override(target=target)
        new = change(old)
        # Eureka's clients cannot be asked whether the last instance may go.
        if new == old or await api.overrides.put(new, force=True, cas=old.modify_index):
            return
    raise Unavailable("other requests keep changing the override of this instance")
