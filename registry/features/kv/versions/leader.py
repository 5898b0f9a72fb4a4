"""The leader's task that replicates the setting `kv_versions`, and drops expired versions."""

import logging
import time
from dataclasses import dataclass, field
from typing import Final

from registry.features.kv.versions.commands import (
    CLOSING_LEVEL,
    WORK_TOPIC,
    SetVersioning,
    TidyVersions,
    next_work_ms,
)
from registry.features.kv.versions.storage import HEADS, Limits, Status, rows_from, status_of
from registry.runtime.tasks import is_set_within
from registry.runtime.wall_clock import ExpiryTimer, now_ms
from registry.server.host import ReplicatedState, try_write
from registry.state.level import state_level
from registry.storage.store import Reader
from registry.values.kv_versions import KvVersions
from registry.values.text.durations import MILLISECOND

logger = logging.getLogger("registry.kv")

_ACTION: Final = "maintain key versions"
_RETRY_S: Final = 5.0
#: The leader waits this long after a version expires, so that one command drops several.
_GATHER_S: Final = 1.0


@dataclass(slots=True)
class WorkTimer:
    """Says when to drop expired versions. It delays that if the clock seems to have jumped."""

    _age_ms_max: int = 0  # the age limit at the previous call
    _expiry: ExpiryTimer = field(default_factory=ExpiryTimer)

    def wait_s(self, reader: Reader, wall_ms: int, monotonic_s: float) -> float | None:
        """Return the seconds until work is due: 0 if it is due now, None if none is scheduled."""
        before_ms = self._age_ms_max
        self._age_ms_max = status_of(reader).limits.age_ms_max
        # Versions are overdue because the limit was lowered, not because the clock jumped.
        if self._age_ms_max < before_ms:
            self._expiry.grace_ends_s = monotonic_s
        if (due_ms := next_work_ms(reader)) == 0:
            return 0.0  # pending work that does not depend on the time
        return self._expiry.wait_s(due_ms, wall_ms, monotonic_s)


async def tidy(state: ReplicatedState, setting: KvVersions) -> None:
    """Replicate the setting `kv_versions`, and drop the versions beyond its limits.

    Runs until cancelled, and sleeps while no work is due. If a restore brings other settings, they
    are overwritten.
    """
    timer = WorkTimer()
    while True:
        with state.machine.topics.waiting((WORK_TOPIC,)) as changed:
            reader = state.machine.reader
            wait_s = timer.wait_s(reader, now_ms(), time.monotonic())
            wanted = _command_of(setting, status_of(reader))
            is_in_effect = wanted.is_in_effect(reader)
            if is_in_effect and wait_s is None:
                await changed.event.wait()
            elif is_in_effect and wait_s:
                await is_set_within(changed.event, wait_s + _GATHER_S)
            else:
                if not is_in_effect:
                    _warn_of_losses(reader, wanted)
                command = TidyVersions() if is_in_effect else wanted
                if not await try_write(state.propose(command), logger, _ACTION):
                    await is_set_within(changed.event, _RETRY_S)


def _warn_of_losses(reader: Reader, wanted: SetVersioning) -> None:
    """Warn about the versions that a new setting will lose, in case the setting has a typo."""
    status = status_of(reader)
    if status.removed:  # the command only continues earlier work
        return
    for each in status.prefixes:
        is_kept = each.name.startswith(wanted.prefixes)
        if not is_kept and any(rows_from(reader, HEADS, each.name, b"", limit=1)):
            logger.warning(
                "%s versions of keys, because kv_versions.prefixes on this leader lacks "
                'their prefix: prefix="%s"',
                "no longer recording" if state_level(reader) >= CLOSING_LEVEL else "deleting",
                each.name.decode("utf-8", "surrogateescape"),
            )
    old = status.limits
    new = wanted.limits
    for name, is_lower in (
        ("versions_max", new.versions_max < old.versions_max),
        ("age_max", new.age_ms_max < old.age_ms_max),
        ("bytes_max", new.bytes_max < old.bytes_max),
    ):
        if is_lower and status.replaced_bytes:
            logger.warning(
                "this leader lowers a limit, and deletes the versions of keys beyond it: "
                "setting=kv_versions.%s",
                name,
            )


def _command_of(setting: KvVersions, present: Status) -> SetVersioning:
    """Build the command that applies `setting`. Unset options keep their values from `present`."""
    given = tuple(each.encode() for each in setting.prefixes)
    prefixes = given or tuple(each.name for each in present.prefixes)
    limits = Limits(
        setting.versions_max or present.limits.versions_max,
        setting.age_max_ns // MILLISECOND or present.limits.age_ms_max,
        setting.bytes_max or present.limits.bytes_max,
    )
    return SetVersioning(prefixes=prefixes, limits=limits)
