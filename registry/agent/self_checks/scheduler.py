"""Runs the checks of one server, and collects the findings of all servers."""

import asyncio
import logging
import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, cast

from msgspec.structs import replace

from registry.agent.caller import Caller
from registry.agent.facade import AgentFacade
from registry.agent.gossip.pools import Pools
from registry.agent.process.listen_sockets import server_ports
from registry.agent.self_checks.core import core_checks
from registry.agent.self_checks.declaration import RunCheck
from registry.agent.self_checks.dry_run_start import (
    DRY_RUN_ANSWER_S,
    DryRunResult,
    dry_run_call,
    dry_run_start,
)
from registry.agent.self_checks.settings import differences, plugin_settings, shared_settings
from registry.agent.upgrades import open_upgrade
from registry.calls.base import Call, encode
from registry.calls.self_checks import (
    AllFindingsCall,
    Findings,
    OwnFindings,
    OwnFindingsCall,
)
from registry.config.loader import file_formats
from registry.errors import RegistryError
from registry.hooks import SelfCheck
from registry.runtime.single_flight import SingleFlight
from registry.server.server import Server
from registry.values.encryption.certificate_expiry import expiry_findings
from registry.values.findings import SERVERS, SEVERITIES, Finding

logger = logging.getLogger("registry.agent")


#: Time limits for one check, and for another server to answer with all of its findings.
CHECK_S, ANSWER_S = 2.0, 3.0

#: Findings are cached this long for gauges and for callers without operator rights.
KEPT_S = 5.0

#: Most findings that one check may report, and most characters in each text.
LISTED_MAX, TEXT_MAX = 100, 1000

_NO_LEADER = Finding(
    check=SERVERS,
    severity="unknown",
    text="No leader has answered, so its checks did not run.",
    remedy="Try again when there is a leader.",
)


class SelfChecks:
    """Runs the self-checks of a server. Concurrent callers share one run."""

    def __init__(self, server: Server, pools: Pools, agent: Callable[[], AgentFacade]) -> None:
        self._server = server
        self._agent = agent
        self._core = core_checks(server, pools)
        self._flights = SingleFlight()
        self._kept = Findings([])
        self._kept_at_s = -math.inf

    async def of_all(self, call: AllFindingsCall) -> Findings:
        if call.is_fresh:
            return await self._flights.queued("fresh", self._collect)
        if time.monotonic() < self._kept_at_s + KEPT_S:
            return self._kept
        return await self._flights.join("kept", self._collect)

    async def own(self, call: OwnFindingsCall) -> OwnFindings:
        return await self._flights.join("own", self._run_checks)

    async def dry_run(self, request: bytes) -> bytes:
        """Answer `dry_run_call`, or pass it on to its server. Dry runs never overlap."""
        node = request.decode(errors="replace").lower()
        agent = self._agent()
        if node in (self._server.driver.server_id, agent.node_name.lower()):
            if agent.process.arguments is None or agent.config.dev_mode:
                return encode(DryRunResult())
            held = list(server_ports(agent.config))
            level = self._server.machine.cluster_level
            plugins = agent.plugins.running_names()
            arguments = agent.process.arguments
            formats = file_formats(agent.plugins)
            work = partial(dry_run_start, agent.node_name, arguments, held, level, plugins, formats)
            return encode(await self._flights.queued("trial", work))
        names = self._server.members.server_names()
        for peer in self._server.driver.configuration.servers:
            if node in (peer.id, names.get(peer.id, peer.id).lower()):
                return await self._server.peers.ask(
                    peer.id,
                    dry_run_call(peer.id),
                    limit_s=DRY_RUN_ANSWER_S,
                    token=agent.acl.server_token,
                )
        return encode(DryRunResult())

    async def set_gauges(self) -> None:
        found = (await self.of_all(AllFindingsCall())).found
        counts = Counter({(SERVERS, "unknown"): 0})  # so that the gauge exists without findings
        counts.update((each.check, each.severity) for each in found if each.severity != "note")
        self._agent().metrics.replace_gauge(
            "findings",
            {(("check", it[0]), ("severity", it[1])): count for it, count in counts.items()},
        )

    async def _ask_all[T](
        self, call: Call[T], here: Callable[[Any], Awaitable[T]]
    ) -> list[tuple[str, T | RegistryError]]:
        """Send `call` to all servers, always including this one. Returns (name, answer) pairs."""
        driver = self._server.driver
        names = self._server.members.server_names()
        ids = sorted({driver.server_id, *(each.id for each in driver.configuration.servers)})
        answers = await self._server.peers.ask_each(
            ids, call, limit_s=ANSWER_S, token=self._agent().acl.server_token, here=here
        )
        return [(names.get(each, each), answer) for each, answer in answers.items()]

    async def _collect(self) -> Findings:
        asked = await self._ask_all(OwnFindingsCall(), self.own)
        names = tuple(name for name, _ in asked)
        answers = [
            _unchecked(name, it) if isinstance(it, RegistryError) else it for name, it in asked
        ]
        found = [
            *(each for answer in answers for each in answer.found),
            *differences({name: it.settings for name, it in zip(names, answers, strict=True)}),
            *expiry_findings(self._server.members.pool.members(), time.time()),
            *open_upgrade(self._server),
            *([] if any(each.leads for each in answers) else [_NO_LEADER]),
        ]
        self._kept = Findings(_worst_first(found), names)
        self._kept_at_s = time.monotonic()
        return self._kept

    async def _run_checks(self) -> OwnFindings:
        server = self._server
        agent = self._agent()
        # The rate limits of clients do not apply.
        caller = replace(Caller.of(agent, agent.acl.server_token), backend=server)
        leads = server.driver.is_leader
        checks = (*self._core, *server.self_checks, *agent.plugins.self_checks())
        due = (each for each in checks if leads or each.where == "server")
        results = await asyncio.gather(*(_run(each, caller) for each in due))
        found = [each for result in results for each in result]
        settings = shared_settings(agent.config, server.network.rpc.security)
        settings |= plugin_settings(agent.plugins)
        return OwnFindings(found, settings, leads)


async def _run(check: SelfCheck, caller: Caller) -> list[Finding]:
    name = caller.agent.node_name
    try:
        async with asyncio.timeout(CHECK_S):
            found = _worst_first(await cast("RunCheck", check.run)(caller))
    except Exception as error:  # one check must not hide the others
        if not isinstance(error, RegistryError | OSError):
            logger.exception("a self-check failed: check=%s", check.name)
        text = f"The check {check.name} has no result on {name}: {_reason(error)}."
        found = [Finding(severity="unknown", text=text, remedy=f"Look at the log of {name}.")]
    if more := found[LISTED_MAX:]:
        text = f"The check {check.name} has {len(more)} more findings."
        found[LISTED_MAX:] = [replace(more[0], text=text, node="", service="", is_public=False)]
    node = name if check.where == "server" else ""
    return [
        replace(
            each,
            check=check.name,
            node=each.node or node,
            text=each.text[:TEXT_MAX],
            remedy=each.remedy[:TEXT_MAX],
        )
        for each in found
    ]


def _unchecked(name: str, error: RegistryError) -> OwnFindings:
    finding = Finding(
        check=SERVERS,
        severity="unknown",
        node=name,
        text=f"The server {name} is not checked: {_reason(error)}.",
        remedy="Make sure that it is running, with the same version and settings as the others.",
    )
    return OwnFindings([finding])


def _worst_first(found: Iterable[Finding]) -> list[Finding]:
    return sorted(found, key=lambda each: SEVERITIES.index(each.severity))


def _reason(error: Exception) -> str:
    return str(error).rstrip(".") or "no answer in time"
