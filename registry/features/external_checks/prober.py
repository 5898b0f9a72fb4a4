"""The prober: runs the checks that the leader assigns to this agent, and reports status changes."""

import asyncio
import logging
from contextlib import closing
from functools import partial
from itertools import islice
from weakref import WeakValueDictionary

from registry.agent.caller import Caller
from registry.agent.checks.base import CheckContext
from registry.agent.checks.grpc import GrpcRunner
from registry.agent.checks.http import HttpRunner
from registry.agent.checks.probes import NotProbed
from registry.agent.checks.scheduler import CheckScheduler, StartQueue, failure_result, run_check
from registry.agent.checks.tcp import TcpRunner
from registry.agent.facade import AgentFacade
from registry.agent.outbound.dialer import ClientTls, Dialer, client_tls
from registry.agent.outbound.networks import AllowedNetworks
from registry.agent.records import FROM_API, LocalCheck
from registry.errors import RegistryError, Unavailable
from registry.features.external_checks.calls import (
    BATCH_MAX,
    HEARTBEAT_S,
    OUTPUT_MAX,
    HeartbeatCall,
    Job,
    Outcome,
    Result,
)
from registry.features.external_checks.definitions import agent_definition
from registry.hooks import CheckResult
from registry.redaction import redact_urls
from registry.runtime import open_files
from registry.runtime.backoff import retry_pause_s
from registry.runtime.tasks import task_group

logger = logging.getLogger("registry.agent")

#: The checks of one service may use at most 1/`OWNER_PARTS` of the agent's concurrent probes.
OWNER_PARTS = 4


async def run_prober(agent: AgentFacade) -> None:
    """Run external checks until cancelled."""
    # These checks come from the catalog and are not trusted, so they get no client certificate.
    tls = client_tls(agent.config) or ClientTls()
    networks = AllowedNetworks(agent.config.external_check_cidrs)
    with closing(Dialer(ClientTls(tls.ca_file, tls.ca_path), networks)) as dialer:
        scheduler = CheckScheduler()
        async with task_group() as group:
            group.create_task(scheduler.run())
            await _Prober(agent, dialer, scheduler).run()


class _Prober:
    def __init__(self, agent: AgentFacade, dialer: Dialer, scheduler: CheckScheduler) -> None:
        self._agent = agent
        self._dialer = dialer
        self._scheduler = scheduler
        self._starts = StartQueue(agent.local.clock, agent.local.rng)
        self._turns = WeakValueDictionary[str, asyncio.Semaphore]()
        self._cursor = ""
        #: The last outcome of each job; None before the first.
        self._outcomes: dict[int, Outcome | None] = {}
        self._unsent: dict[int, Result] = {}

    async def run(self) -> None:
        failures = 0
        logged = ""
        while True:
            try:
                pause_s = 0.0 if await self._beat() else HEARTBEAT_S
                failures = 0
                logged = ""
            except RegistryError as error:
                # Drop the results, which may be failures caused by our own lost network.
                self._reset()
                is_outage = isinstance(error, Unavailable)
                if not is_outage and logged != str(error):
                    logger.warning("this agent cannot run external checks: error=%s", error)
                    logged = str(error)
                pause_s = retry_pause_s(failures, self._agent.local.rng, is_outage=is_outage)
                failures += 1
            await asyncio.sleep(pause_s)

    async def _beat(self) -> bool:
        """Send one heartbeat. Returns whether more results or jobs may be waiting."""
        agent = self._agent
        results = {each: self._unsent.pop(each) for each in list(islice(self._unsent, BATCH_MAX))}
        call = HeartbeatCall(
            node=agent.node_name,
            cidrs=agent.config.external_check_cidrs,
            cursor=self._cursor,
            results=tuple(results.items()),
        )
        work = await Caller.of(agent, agent.acl.tokens.agent).ask(call)
        if work.is_reset:
            self._reset()
        self._cursor = work.cursor
        for number, job in work.jobs.items():
            if job is None:
                self._stop(number)
            else:
                self._outcomes[number] = None
                self._scheduler.start(
                    str(number),
                    partial(self._run_job, number, job),
                    partial(self._job_failed, number),
                )
        return BATCH_MAX in (len(results), len(work.jobs))

    def _reset(self) -> None:
        self._cursor = ""
        for number in list(self._outcomes):
            self._stop(number)

    def _stop(self, number: int) -> None:
        self._scheduler.stop(str(number))
        self._outcomes.pop(number, None)
        self._unsent.pop(number, None)

    async def _run_job(self, number: int, job: Job) -> None:
        local = self._agent.local
        try:
            check = self._check_of(job)
        except ValueError as error:
            self._unsent[number] = Result("refused", str(error)[:OUTPUT_MAX])
            return
        share = max(1, open_files.outgoing_max("checks") // OWNER_PARTS)
        await run_check(
            check,
            partial(self._report, number),
            lambda has_counted: None,
            clock=local.clock,
            rng=local.rng,
            starts=self._starts,
            probes=local.runs.probes,
            turn=self._turns.setdefault(job.owner, asyncio.Semaphore(share)),
        )

    def _job_failed(self, number: int, error: Exception) -> None:
        self._report(number, failure_result(error))

    def _check_of(self, job: Job) -> LocalCheck:
        local = self._agent.local
        definition = agent_definition(job.check_id, job.definition)
        kind = HttpRunner if definition.http else TcpRunner if definition.tcp else GrpcRunner
        runner = kind(definition)
        runner.bind(
            CheckContext(
                check_id=job.check_id,
                node_name=local.node_name,
                output_bytes_max=local.runs.output_bytes_max(definition),
                local=local,
                backend=None,
                clock=local.clock,
                dialer=self._dialer,
                scripts=local.runs.scripts,
                rng=local.rng,
            )
        )
        return LocalCheck(definition, "external", FROM_API, runner)

    def _report(self, number: int, result: CheckResult) -> None:
        is_refused = isinstance(result, NotProbed)
        outcome: Outcome = "refused" if is_refused else result.status
        if self._outcomes.get(number, outcome) == outcome:
            return
        output = redact_urls(result.output)[:OUTPUT_MAX].encode(errors="replace").decode()
        is_discarded = self._agent.config.discard_check_output and not is_refused
        self._outcomes[number] = outcome
        self._unsent[number] = Result(outcome, "" if is_discarded else output)
