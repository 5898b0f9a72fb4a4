"""Implements `api.sessions` for plugins."""

from collections.abc import Sequence
from functools import partial

import msgspec

from registry.agent.api.actor import Actor
from registry.agent.api.arguments import duration_ns, strings
from registry.errors import Rejected
from registry.plugin_api import Read
from registry.state.locks import LOCK_DELAY_MAX_MS
from registry.state.sessions import (
    SessionCreate,
    SessionDestroy,
    SessionInfo,
    SessionList,
    SessionRenew,
)
from registry.values.session import DELETE, RELEASE, TTL_NS_MAX, Behavior, Session
from registry.values.text.durations import MILLISECOND, format_duration


class AgentSessions(msgspec.Struct, frozen=True):
    """Implements `registry.plugin_api.Sessions`."""

    _actor: Actor

    async def create(
        self,
        name: str = "",
        *,
        ttl_s: float = 0,
        lock_delay_s: float = 15,
        behavior: Behavior = RELEASE,
        checks: Sequence[str] = ("serfHealth",),
    ) -> Session:
        agent = self._actor.agent
        self._actor.reaches("path", "/v1/session/create")
        self._actor.require("session", agent.node_name, "write")
        least_ns = agent.config.session_ttl_min_ns
        ttl_ns = duration_ns("ttl_s", ttl_s, least_ns, TTL_NS_MAX) if ttl_s else 0
        delay_ns = duration_ns("lock_delay_s", lock_delay_s, 0, LOCK_DELAY_MAX_MS * MILLISECOND)
        if behavior not in (RELEASE, DELETE):
            raise Rejected(f"behavior must be {RELEASE!r} or {DELETE!r}")
        command = SessionCreate(
            name=name,
            node=agent.node_name,
            lock_delay_ns=delay_ns,
            behavior=behavior,
            ttl=format_duration(ttl_ns) if ttl_ns else "",
            ttl_ns=ttl_ns,
            node_checks=strings("checks", checks),
        )
        return await self._actor.write(command)

    async def renew(self, session_id: str) -> Session | None:
        await self._require_write("renew", session_id)
        return await self._actor.write(SessionRenew(id=session_id))

    async def destroy(self, session_id: str) -> None:
        await self._require_write("destroy", session_id)
        await self._actor.write(SessionDestroy(id=session_id))

    def get(self, session_id: str) -> Read[Session | None]:
        return self._actor.read(
            SessionInfo(id=session_id),
            partial(self._require_read, f"info/{session_id}"),
            lambda found: found[0] if found else None,
        )

    def list(self) -> Read[Sequence[Session]]:
        return self._actor.read(SessionList(), partial(self._require_read, "list"), list)

    def _require_read(self, path: str) -> None:
        self._actor.reaches("path", f"/v1/session/{path}")
        self._actor.require_some("session")

    async def _require_write(self, verb: str, session_id: str) -> None:
        actor = self._actor
        actor.reaches("path", f"/v1/session/{verb}/{session_id}")
        if not actor.declared().allows_all("session", "write"):
            actor.require_some("session")
            for session in (await actor.fetch(SessionInfo(id=session_id))).value:
                actor.require("session", session.node, "write")
