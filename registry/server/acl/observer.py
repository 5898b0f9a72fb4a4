"""Records the use of permissions and, in observe mode, reports instead of denying."""

import asyncio
import logging
import threading
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

from registry.acl.observe_mode import ObservingPermissions
from registry.acl.permissions import Decision, Permission, Permissions
from registry.acl.usage import NAME_BYTES_MAX, RecordingPermissions, UsageLog
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.wall_clock import now_ms

logger = logging.getLogger("registry.agent.acl")

#: Per period, each distinct denial is logged once, up to `LINES_MAX` lines. The metric counts every
#: denial.
LINES_MAX, PERIOD_S = 100, 60.0

METRIC: Final = "acl.would_deny"


class PermissionsObserver:
    """Records which permissions the tokens use.

    Call `watched` on the event loop. The permissions that it returns work in any thread.
    """

    def __init__(self, *, observes: bool, count: Callable[..., None]) -> None:
        """With `observes`, denied access is logged but allowed. `count` increments a metric."""
        self.usage = UsageLog(now_ms)
        self._observes = observes
        self._count = count
        self._lock = threading.Lock()
        self._uncounted: Counter[tuple[str, str]] = Counter()
        self._log_limiter = LogLimiter(LINES_MAX, PERIOD_S)

    def watched(
        self, permissions: Permissions, on_use: Callable[[Permission], None] | None = None
    ) -> Permissions:
        """Return permissions that pass each use to `on_use`, or else record it in `usage`."""
        on_use = on_use or partial(self.usage.add, permissions.accessor)
        if not self._observes:
            return RecordingPermissions(permissions, on_use)
        report = partial(self._report, asyncio.get_running_loop())
        return ObservingPermissions(permissions, on_use, report)

    def _report(self, loop: asyncio.AbstractEventLoop, denial: Decision) -> None:
        resource, name, access = denial.permission
        with self._lock:
            if not self._uncounted:
                loop.call_soon_threadsafe(self._update_metrics)
            self._uncounted[resource, access] += 1
            if not self._log_limiter.allows(denial):
                return
        logger.warning(
            "observe mode allows what the rules deny: "
            'accessor=%s resource=%s name="%s" access=%s rule="%s" policy="%s"',
            denial.accessor,
            resource,
            name[:NAME_BYTES_MAX],
            access,
            denial.rule,
            denial.policy,
        )

    def _update_metrics(self) -> None:
        with self._lock:
            counts, self._uncounted = self._uncounted, Counter()
        for (resource, access), count in counts.items():
            self._count(METRIC, count, resource=resource, access=access)
