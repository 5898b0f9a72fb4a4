"""Keeps the plugin's token of Vault alive, and announces the end that no renewal can move."""

import asyncio
import math
import time
from datetime import UTC, datetime
from typing import Final

from registry.hooks import Finding, PluginContext

from .settings import Settings
from .vault import Lease, ReadError, read_token, renew_token

#: The bounds of the pause between two renewals.
RENEWAL_S_MIN, RENEWAL_S_MAX = 0.5, 3600.0
RETRY_S: Final = 5.0
#: How long before the token's last end `status` says so.
NOTICE_S: Final = 7 * 86_400
#: Vault Agent replaces the token in its file before this share of a lease is left.
AGENT_SHARE: Final = 0.05


class Renewer:
    """Renews the token during one leadership, whatever becomes of the reads of paths."""

    def __init__(self, context: PluginContext[Settings]) -> None:
        self._context = context
        self._token = ""
        self._lease = Lease()
        self._due_s = 0.0

    async def look(self) -> list[Finding]:
        """Renew the token if it is due or new, and return what the operator should know."""
        settings = self._context.settings
        try:
            token = await asyncio.to_thread(read_token, settings)
            if token != self._token:
                self._token, self._lease, self._due_s = token, Lease(), 0.0
            if (now_s := time.monotonic()) >= self._due_s:
                self._lease = await asyncio.to_thread(renew_token, settings)
                self._due_s = now_s + min(self._lease.left_s / 3, RENEWAL_S_MAX)
        except ReadError:  # the reads of the paths report it
            self._due_s = time.monotonic() + min(self._lease.left_s / 10, RETRY_S)
        return self._findings(settings)

    @property
    def pause_s(self) -> float:
        due_in_s = max(self._due_s - time.monotonic(), RENEWAL_S_MIN)
        return min(due_in_s, self._context.settings.interval_s)

    def _findings(self, settings: Settings) -> list[Finding]:
        lease = self._lease
        if math.isinf(lease.ends_at_s) or (left_s := lease.ends_at_s - time.time()) > NOTICE_S:
            return []
        end = datetime.fromtimestamp(lease.ends_at_s, UTC)
        is_urgent = not settings.vault_token_file or left_s < AGENT_SHARE * lease.full_s
        return [
            Finding(
                severity="warning" if is_urgent else "note",
                text=f"Vault's token cannot be renewed beyond {end:%Y-%m-%d %H:%M} UTC. After "
                "that, no new version is released.",
                remedy="Give the plugin a token with -period, unless Vault Agent replaces it.",
            )
        ]
