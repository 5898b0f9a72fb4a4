"""An agent task that confirms to a rollout that an instance's health checks have passed again.

Agents tell the catalog only when a status changes, so the catalog cannot show that a check has
passed again. A run counts only if it began after the agent received the request. That way, no
clocks of different hosts are compared.
"""

import asyncio
import logging
import random
from itertools import batched
from typing import Final

from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.agent.local.fresh_results import demand_passes
from registry.errors import RegistryError, Unavailable
from registry.features.appconfig.rollout.check_confirmations import (
    CONFIRMED_AT_ONCE,
    AskedChecks,
    ConfirmChecks,
)
from registry.features.appconfig.tables.reports import bucket_of
from registry.runtime.backoff import Backoff, retry_pause_s
from registry.runtime.tasks import is_set_within, task_group
from registry.state.base import ReadOptions

logger = logging.getLogger("registry.appconfig")

#: How long a confirmation is delayed, so that several can be sent together.
LINGER_S: Final = 0.05

_WATCH_MS: Final = 600_000
#: The retry pauses while the servers are unavailable, and after other errors. They are long because
#: every agent retries, although a rollout waits for only a few. They stay well below a rollout's
#: timeout.
_OUTAGE, _REFUSAL = Backoff(0.1, 5.0), Backoff(5.0, 60.0)

#: A request to confirm an instance's checks: its id, and the Raft index of the request.
_Request = tuple[str, int]


class Attester:
    def __init__(self, agent: AgentFacade) -> None:
        self._agent = agent
        self._local = agent.local
        #: Hash of an instance id -> Raft index of a request -> when this agent first saw it.
        self._heard: dict[int, dict[int, float]] = {}
        self._answered: set[_Request] = set()
        self._has_news = asyncio.Event()
        self._rng = random.Random()

    async def run(self) -> None:
        """Confirm checks until cancelled. Idle while the agent has no service checks."""
        while True:
            while not self._local.has_service_checks:
                with self._local.waiting_for_any() as waiter:
                    await waiter.event.wait()
            async with task_group() as group:
                listening = group.create_task(self._listen())
                await self._answer()
                listening.cancel()
            self._heard = {}

    async def _listen(self) -> None:
        query = AskedChecks(node=self._agent.node_name)
        index = 0
        failures = 0
        while True:
            options = ReadOptions(min_index=index, wait_ms=_WATCH_MS)
            try:
                result = await Caller.of(self._agent, "").read(query, options)
            except RegistryError as error:
                backoff = _OUTAGE if isinstance(error, Unavailable) else _REFUSAL
                await asyncio.sleep(backoff.pause_s(failures, self._rng))
                index = 0
                failures = failures + 1
                continue
            index = result.index
            failures = 0
            self._hear(result.value)
            await asyncio.sleep(LINGER_S)

    def _hear(self, asked: list[tuple[int, int]]) -> None:
        before, now, self._heard = self._heard, self._local.clock.monotonic(), {}
        for bucket, index in asked:
            self._heard.setdefault(bucket, {})[index] = before.get(bucket, {}).get(index, now)
        self._has_news.set()

    async def _answer(self) -> None:
        failures = 0
        while self._local.has_service_checks:
            with self._local.waiting_for_any() as waiter:
                self._has_news = waiter.event
                sent = [await self._send(*sender, due) for sender, due in self._due().items()]
                failures = 0 if all(sent) else failures + 1
                retry_s = retry_pause_s(failures, self._rng, is_outage=False) if failures else None
                await is_set_within(waiter.event, retry_s)
            await asyncio.sleep(LINGER_S)

    def _due(self) -> dict[tuple[str, str], list[_Request]]:
        """Return the open requests whose checks have passed, grouped by (token, service name)."""
        local = self._local
        asked = {
            (instance, index): since
            for instance in (local.services if self._heard else ())
            for index, since in self._heard.get(bucket_of(instance), {}).items()
        }
        self._answered.intersection_update(asked)
        due: dict[tuple[str, str], list[_Request]] = {}
        for request, since in asked.items():
            if request not in self._answered and demand_passes(local, request[0], since):
                service = local.services[request[0]]
                sender = local.token_of(service), service.definition.name
                due.setdefault(sender, []).append(request)
        return due

    async def _send(self, token: str, service: str, due: list[_Request]) -> bool:
        agent = self._agent
        caller = Caller.of(agent, agent.acl.tokens.for_sync(token))
        for part in batched(due, CONFIRMED_AT_ONCE, strict=False):
            command = ConfirmChecks(node=agent.node_name, service=service, instances=part)
            try:
                await caller.write(command)
            # Not a warning, because the service's sync already logs the failure.
            except RegistryError as error:
                logger.debug("cannot confirm checks: service=%s error=%s", service, error)
                return False
            self._answered.update(part)
        return True
