"""Stores Eureka's status overrides as drains, with labels such as "eureka:OUT_OF_SERVICE"."""

from registry.plugin_api import Api, Drain, Target

_LABELS = {status: f"eureka:{status}" for status in ("DOWN", "STARTING", "OUT_OF_SERVICE")}
#: The label of a drain -> the Eureka status that it stands for.
STATUSES = {label: status for status, label in _LABELS.items()}


async def set_status(api: Api, target: Target, status: str) -> None:
    """Drain an instance to override its status. UP and UNKNOWN remove the override.

    A drain that was not set through Eureka's API is left alone.
    """
    if status not in _LABELS:
        await end_own(api, target)
        return
    old = await api.drains.get(target)
    if old is None or old.label in STATUSES:
        # Force the drain, because Eureka's clients cannot confirm draining the last instance.
        await api.drains.put(Drain(target=target, label=_LABELS[status]), force=True)


async def end_own(api: Api, target: Target) -> None:
    """End a drain only if it was set through Eureka's API."""
    old = await api.drains.get(target)
    if old is not None and old.label in STATUSES:
        await api.drains.delete(target, label=old.label)
