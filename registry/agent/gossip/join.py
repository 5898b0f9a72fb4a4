"""Joins the agents that the configuration names: once at the start, or with retries.

The agent tries `start_join` once during startup. If no agent answers, these addresses are treated
like `retry_join`, which is tried every `retry_interval`, up to `retry_max` times (0: no limit), and
more often during the first interval (`retry_pauses`). One address that answers is enough, because
gossip finds the other members. Each attempt expands templates, asks discovery providers and
resolves host names.

Gossip retries failed members only at their old addresses. So an agent that has lost its servers
joins through `retry_join` again, which finds servers that have moved meanwhile (`stay_joined`). If
they belong to another cluster, a client agent switches to that cluster once none of its own servers
is alive.

A blank server with `-bootstrap` has little time to find an existing cluster, so it also tries all
addresses at once (`try_all_addresses`).
"""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial

import msgspec

from registry.agent.gossip.discovery import discover
from registry.agent.gossip.missing_servers import MissingServers
from registry.agent.outbound.dialer import Dialer
from registry.agent.protocols import Membership
from registry.config.address_templates import HostInterfaces, expand, is_template
from registry.config.values import AgentConfig
from registry.errors import OtherCluster, RegistryError, Unavailable
from registry.hooks import DiscoveryProvider
from registry.membership.addresses import format_address
from registry.membership.shell.joins import split_address
from registry.runtime.backoff import Backoff
from registry.runtime.tasks import task_group
from registry.values.text.discovery import is_discovery
from registry.values.text.durations import SECOND

logger = logging.getLogger("registry.agent")


#: How long a blank server with `-bootstrap` tries its join addresses, in all.
LOOK_S_MAX = 3.0

#: Its pause before it tries an address again.
LOOK_PAUSE_S = 0.25

#: Pause after the first failed attempt. The agents of a cluster are often started together, so the
#: first attempt often comes some tenths of a second too early.
EARLY_PAUSE_S = 0.2

#: Random variation of each pause, so that agents that were started together spread their attempts.
JITTER = 0.2

#: Shortest pause between joins of an agent that has lost servers. It equals gossip's retry
#: interval.
REJOIN_PAUSE_S = 30.0

#: Returns the discovery providers. Plugins are asked only if an address names a provider.
Providers = Callable[[], Sequence[DiscoveryProvider]]


class JoinFailed(Unavailable):
    """None of the configured addresses could be joined."""


class JoinPlan(msgspec.Struct, frozen=True):
    """The join settings of one pool."""

    wan: bool
    start: tuple[str, ...]
    retry: tuple[str, ...]
    interval_ns: int
    attempts_max: int  # `retry_max`; 0: no limit
    providers: Providers = tuple

    @property
    def pool(self) -> str:
        return "WAN" if self.wan else "LAN"


def join_plans(config: AgentConfig, providers: Providers = tuple) -> tuple[JoinPlan, JoinPlan]:
    """Return the join settings of the LAN pool and of the WAN pool."""
    return (
        JoinPlan(
            False,
            config.start_join,
            config.retry_join,
            config.retry_interval_ns,
            config.retry_max,
            providers,
        ),
        JoinPlan(
            True,
            config.start_join_wan,
            config.retry_join_wan,
            config.retry_interval_wan_ns,
            config.retry_max_wan,
            providers,
        ),
    )


async def join_at_start(membership: Membership, plan: JoinPlan) -> JoinPlan:
    """Try `start_join` once, and return the plan for the later retries."""
    if not plan.start:
        return plan
    logger.info("Joining cluster...: cluster=%s", plan.pool)
    count, _ = await _join_all(membership, plan.start, plan.wan, plan.providers)
    if not count:  # `keep_joining` tries again at once, and logs the reasons
        return msgspec.structs.replace(plan, retry=plan.start + plan.retry)
    logger.info(
        "Join completed. Initial agents synced with: cluster=%s agents=%d", plan.pool, count
    )
    return plan


async def keep_joining(membership: Membership, plan: JoinPlan) -> None:
    """Join until another agent answers. Raises `JoinFailed` after the last allowed attempt.

    The configured addresses often contain the agent's own address. If only that one answers, the
    agent tries again: otherwise servers that start together, and cannot resolve each other's names
    yet, would stay separate. After the last attempt this is not an error, and the agent runs alone.
    """
    if not plan.retry:
        return
    logger.info("Joining cluster...: cluster=%s", plan.pool)
    retries = 0
    logged = ""
    for pause_s, is_counted in retry_pauses(plan.interval_ns / SECOND):
        count, reasons = await _join_all(membership, plan.retry, plan.wan, plan.providers)
        is_last = 0 < plan.attempts_max <= retries
        if count and (is_last or len(membership.members(wan=plan.wan)) > 1):
            logger.info("Join cluster completed: cluster=%s agents=%d", plan.pool, count)
            return
        reason = "; ".join(reasons) or "only this agent itself answers"
        if is_last:
            raise JoinFailed(f"max join retry exhausted, exiting: {reason}")
        if reason != logged:
            text = "Join cluster failed, will retry: cluster=%s error=%s"
            logger.warning(text, plan.pool, reason)
        retries = retries + is_counted
        logged = reason
        await _pause(pause_s)


async def stay_joined(membership: Membership, plan: JoinPlan, missing: MissingServers) -> None:
    """Like `keep_joining`. Afterwards, join again at intervals while servers are `missing`.

    `retry_max` does not limit those later attempts: the agent's checks must go on.
    """
    await keep_joining(membership, plan)
    pause_s = max(REJOIN_PAUSE_S, plan.interval_ns / SECOND)
    while plan.retry:
        await missing.noticed.wait()
        await _pause(pause_s)
        if missing.must_search():
            count, reasons = await _join_all(membership, plan.retry, plan.wan, plan.providers)
            logger.debug("servers are missing, joined again: agents=%d errors=%s", count, reasons)


async def try_all_addresses(membership: Membership, plan: JoinPlan, default_port: int) -> None:
    """Join through all addresses at once. Returns when all have answered, or after `LOOK_S_MAX`.

    No provider, name or host that hangs can use up the time of the others. Failed steps are
    repeated, because servers that are started together come up at slightly different times.
    """

    async def join_entry(given: str) -> None:
        for text in await _until_success(partial(_find_addresses, given, plan.providers)):
            group.create_task(join_host(text))

    async def join_host(text: str) -> None:
        with suppress(ValueError):  # a malformed address, which `keep_joining` reports
            host, port = split_address(text, default_port)
            for ip in await _until_success(partial(dialer.resolve, host)):
                join = partial(membership.join, format_address((ip, port)))
                group.create_task(_until_success(join))

    # The dialer has threads of its own. In the event loop, two hanging lookups block all others.
    with closing(Dialer()) as dialer, suppress(TimeoutError):
        async with asyncio.timeout(LOOK_S_MAX), task_group() as group:
            for given in dict.fromkeys(plan.start + plan.retry):
                group.create_task(join_entry(given))


async def _until_success[T](attempt: Callable[[], Awaitable[T]]) -> T:
    while True:
        with suppress(RegistryError, OSError):
            return await attempt()
        await _pause(LOOK_PAUSE_S)


async def _pause(seconds: float) -> None:
    await asyncio.sleep(seconds * random.uniform(1 - JITTER, 1 + JITTER))


def retry_pauses(interval_s: float) -> Iterator[tuple[float, bool]]:
    """Yield the seconds until each retry, and whether it counts for `retry_max`.

    In the first interval the pauses start short and double, and the retries after them do not
    count. So `retry_max` intervals pass before an agent gives up, as documented.
    """
    early = Backoff(EARLY_PAUSE_S, interval_s)
    retries = 0
    waited_s = 0.0
    while waited_s + (pause_s := early.pause_s(retries)) < interval_s:
        yield pause_s, False
        retries = retries + 1
        waited_s = waited_s + pause_s
    yield interval_s - waited_s, True
    while True:
        yield interval_s, True


async def _join_all(
    membership: Membership, addresses: Sequence[str], wan: bool, providers: Providers
) -> tuple[int, list[str]]:
    """Return how many agents answered, and the reason for each address that failed."""
    count = 0
    reasons = []
    of_providers = []
    foreign = []
    for given in sorted(addresses, key=is_discovery):  # a slow cloud must not delay the others
        try:
            found = await _find_addresses(given, providers)
        except Unavailable as error:
            of_providers.append(str(error))
            continue
        for address in found:
            try:
                count += await membership.join(address, wan=wan)
            except RegistryError as error:
                reasons.append(str(error))
                if isinstance(error, OtherCluster):
                    foreign.append(address)
    # Switch to another cluster only after trying all addresses, because any of them might lead to
    # our own cluster.
    if foreign and not wan:
        count += await membership.follow(foreign)
    if count and of_providers:  # log partial failures here: the caller logs only if all fail
        logger.warning("Cannot discover servers: error=%s", "; ".join(of_providers))
    return count, of_providers + reasons


async def _find_addresses(given: str, providers: Providers) -> Sequence[str]:
    """Return the addresses that one configured entry means now. Raises `Unavailable`."""
    if is_discovery(given):
        return await discover(given, providers())
    if not is_template(given):
        return [given]
    try:
        found = await asyncio.to_thread(expand, given, HostInterfaces())
    except ValueError as error:
        raise Unavailable(str(error)) from None
    if not found.split():
        raise Unavailable(f"{given} gives no address")
    return found.split()
