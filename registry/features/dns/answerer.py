"""Runs the steps of the resolver: views and reads of the state, and recursors.

A *view* is the agent's continuously updated copy of a query's result. A reply built only from views
is cached until one of them changes, and `answer` returns it synchronously. Other questions need the
coroutine `look_up`.

Each read must finish within `LIMIT_S`, because clients time out after about that long. An error in
one question does not affect others.
"""

import asyncio
import logging
import random
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from importlib import import_module
from typing import Any

from dns.rcode import Rcode
from dns.rdataclass import RdataClass
from dns.rdatatype import PTR, RdataType
from msgspec.structs import replace

from registry.agent.caller import Caller
from registry.agent.extensions import agent_hook
from registry.agent.facade import AgentFacade
from registry.agent.lookups import InstanceLookup, LookupResult, read_for_lookup
from registry.agent.reads import Found, read, unless_outage
from registry.agent.views.renderings import FromView, Renderings, Source
from registry.characters import fold
from registry.errors import (
    ConfigError,
    NoPath,
    RegistryError,
    Unavailable,
    WaitedTooLong,
)
from registry.features.dns import messages
from registry.features.dns.messages import DnsRequest, encode_error
from registry.features.dns.records import with_serial
from registry.features.dns.resolver import (
    MayKeep,
    Read,
    Recurse,
    Reply,
    Step,
    Steps,
    draw,
    resolve,
    resolve_unknown,
)
from registry.features.dns.rules import Rules
from registry.membership.addresses import format_address
from registry.runtime.fairness.budget import Budget
from registry.runtime.fairness.flow_keys import current_caller
from registry.runtime.fairness.priority import Priority
from registry.runtime.log_limiter import LogLimiter
from registry.runtime.pacing.admission import running_lanes
from registry.runtime.pacing.input_slices import InputSlices
from registry.runtime.single_flight import SingleFlight
from registry.state.base import ReadOptions, ReadResult
from registry.state.catalog.queries import NodeServices
from registry.values.text.durations import MILLISECOND, format_duration

logger = logging.getLogger("registry.agent.dns")


#: The limit for questions that wait for recursors, so that slow recursors do not crowd out other
#: questions.
RECURSING_MAX = 1024

#: Time limit of each read. Clients time out after about as long.
LIMIT_S = 5.0

#: How long a reverse lookup waits for the servers before the recursors answer it.
FALLBACK_S = 1.0

#: A lookup with more steps takes turns, because it may need a read for each of many instances.
#: Shorter lookups wait only in the admission queue, which can refuse them under overload.
_SHORT_STEPS_MAX = 8

#: Answers from data that is at least this old are counted in the metric `dns.stale_queries`.
STALE_MS = 5000

#: The memory limit for cached replies.
REPLY_BYTES_MAX = 16 << 20

#: The estimated memory overhead of a cached reply, and of each record in it.
_ENTRY_BYTES, _RECORD_BYTES = 768, 192
#: The most answers of a reply that are measured.
_MEASURED_MAX = 512

_CLASSES = (RdataClass.IN, RdataClass.ANY)

_UNANSWERED = Found(ReadResult(index=0, value=None, known_leader=False))


class _FromViews(list[FromView]):
    """Keeps a cached reply valid until one of the views that it was built from changes."""

    def use(self) -> bool:
        return all(map(FromView.use, self))


class _LimitedUses:
    """Expires a cached reply after a number of uses.

    The reply for a very large service has only a sample of its instances. Using that sample for
    long would send all traffic to those instances, so it is used only once per record in it.
    """

    def __init__(self, source: Source, uses: int) -> None:
        self._source = source
        self._uses_left = uses

    def use(self) -> bool:
        self._uses_left -= 1
        return self._uses_left >= 0 and self._source.use()


class Answerer:
    """Answers DNS packets from the state that one agent can read."""

    def __init__(self, agent: AgentFacade, caller: Caller | None = None) -> None:
        """Lookups use the backend of `caller`, if it is given, and always the DNS token.

        Raises `ConfigError` if a configured domain name is invalid.
        """
        self._caller = caller or Caller.of(agent, "")
        self._rng = random.Random()
        self._log_limiter = LogLimiter(period_s=1.0)
        self._recursing = Budget(RECURSING_MAX, "questions to recursors")
        self._forwarding = SingleFlight()
        #: For work that can be long: answers over TCP, and lookups with many steps.
        self.input_slices = InputSlices()
        agent.metrics.declare(["dns.stale_queries"])
        agent.metrics.declare((), ["dns.domain_query", "dns.ptr_query"], node=agent.node_name)
        self.configure(agent)

    def configure(self, agent: AgentFacade) -> None:
        """Use the agent's current configuration and plugins. Raise `ConfigError`."""
        try:
            rules = Rules.from_config(agent.config)
        except ValueError as error:
            raise ConfigError(str(error), field="domain") from error
        self.agent = agent
        self.rules = rules
        if rules.recursors:
            # It loads much of dnspython. Import it now, so that the first question need not wait.
            import_module("registry.features.dns.recursors")
        #: The cached replies, by name in lower case, type and token.
        self._replies = Renderings[tuple[bytes, int, str], tuple[Reply, FromView]](REPLY_BYTES_MAX)
        extensions = agent.plugins.from_features(agent_hook, agent.config) if agent.plugins else []
        self._lookups: dict[str, InstanceLookup] = {
            kind: lookup for each in extensions for kind, lookup in each.lookups.items()
        }
        self._options = (
            ReadOptions()
            if rules.age_max_s is None
            else ReadOptions(mode="stale", max_stale_ms=round(rules.age_max_s * 1000))
        )
        labels = {"node": agent.node_name}
        self._domain_timer = agent.metrics.timer("dns.domain_query", **labels)
        self._ptr_timer = agent.metrics.timer("dns.ptr_query", **labels)

    def answer(
        self, packet: bytes, client: tuple[str, int], *, over_tcp: bool
    ) -> bytes | DnsRequest | None:
        """Answer a packet from the cache, or with an error, if that is possible.

        Otherwise return the decoded request, which the caller passes to `look_up`. None means that
        the packet gets no response.
        """
        started = time.perf_counter_ns()
        try:
            request = messages.read_question(packet, client, over_tcp=over_tcp)
        except messages.Unanswerable:
            return None
        except messages.Malformed as error:
            return error.answer
        if request.edns and request.edns.version:
            answer = encode_error(request, Rcode.BADVERS, self.rules)
        elif request.rdclass not in _CLASSES:
            answer = encode_error(request, Rcode.REFUSED, self.rules)
        else:
            if (kept := self._find_kept(request)) is None:
                return request
            reply, source = kept
            if source.last_contact_ms >= STALE_MS:
                self.agent.metrics.count("dns.stale_queries")
            if reply.authority:  # the SOA record of a negative answer
                (soa,) = reply.authority
                reply = replace(reply, authority=[with_serial(soa, int(time.time()))])
            answer = self._encode(request, reply, self.rules)
        self._record(request, started)
        return answer

    def _find_kept(self, request: DnsRequest) -> tuple[Reply, FromView] | None:
        kept = self._replies.find((request.name.lower(), request.rdtype, self.agent.acl.tokens.dns))
        if kept and kept[0].is_sample:
            return kept if messages.records_max(request, self.rules) < kept[0].draws_max else None
        return kept

    async def look_up(self, request: DnsRequest) -> bytes:
        """Resolve a request that `answer` did not find in the cache. Errors become SERVFAIL."""
        started = time.perf_counter_ns()
        rules = self.rules
        try:
            lane = running_lanes()[Priority.NORMAL]
            flow = (current_caller.get(), "dns")
            with lane.counting(flow):
                await lane.wait_for_slice(flow)
                answer = await self._resolve(request, rules)
        except WaitedTooLong:  # the queue has logged this already
            answer = encode_error(request, Rcode.SERVFAIL, rules)
        except (RegistryError, TimeoutError) as error:
            self._log_failure(request, str(error) or "no answer in time")
            answer = encode_error(request, Rcode.SERVFAIL, rules)
        except Exception:
            logger.exception("question failed: name=%s", request.domain_name)
            answer = encode_error(request, Rcode.SERVFAIL, rules)
        self._record(request, started)
        return answer

    async def probe(self, request: DnsRequest) -> None:
        """Resolve a request for a self-check: raise errors instead of answering SERVFAIL."""
        steps = resolve(request.question(self.rules), self.rules, self._rng, int(time.time()))
        await self._run_steps(request, steps, self.rules, [])

    def _record(self, request: DnsRequest, started_ns: int) -> None:
        took_ns = time.perf_counter_ns() - started_ns
        is_ptr = request.rdtype == PTR
        (self._ptr_timer if is_ptr else self._domain_timer).add(took_ns / MILLISECOND)
        if logger.isEnabledFor(logging.DEBUG):
            _log(request, took_ns)

    def _log_failure(self, request: DnsRequest, reason: str) -> None:
        """Log at ERROR at most once a second: without a leader, every question may fail."""
        level = logging.ERROR if self._log_limiter.allows() else logging.DEBUG
        logger.log(level, 'rpc error: name=%s error="%s"', request.domain_name, reason)

    def _encode(self, request: DnsRequest, reply: Reply, rules: Rules) -> bytes:
        drawn = draw(reply, messages.records_max(request, rules), self._rng)
        return messages.encode_reply(request, drawn, rules)

    async def _resolve(self, request: DnsRequest, rules: Rules) -> bytes:
        replies = self._replies  # a reload may replace `self._replies` while we wait
        reads: list[Found] = []
        steps = resolve(request.question(rules), rules, self._rng, int(time.time()))
        reply = await self._run_steps(request, steps, rules, reads)
        if reply is None:
            return await self._forward(request, rules, reads)
        sources = [each.source for each in reads if each.source is not None]
        if reply.is_reusable and 0 < len(sources) == len(reads):
            first = sources[0]
            size = len(request.name) + _size(reply)
            key = request.name.lower(), request.rdtype, first.token
            source: Source = _FromViews(sources) if sources[1:] else first
            if reply.is_sample:
                source = _LimitedUses(source, len(reply.answers))
            replies.put(key, (reply, first), source, size)
        encode = partial(self._encode, request, reply, rules)
        return (
            await self.input_slices.run(current_caller.get(), encode)
            if request.over_tcp
            else encode()
        )

    async def _forward(self, request: DnsRequest, rules: Rules, reads: list[Found]) -> bytes:
        """Answer a question about a name outside our domains, normally by asking the recursors."""
        if not rules.recursors:
            found = await self._resolve_unknown(request, rules, reads)
            return found or encode_error(request, Rcode.SERVFAIL, rules)
        from registry.features.dns import recursors

        query = messages.encode_forwarded(request)
        forward = partial(recursors.forward, query, rules, over_tcp=request.over_tcp)
        # Equal questions share one exchange. This also ends a loop: if a recursor sends our
        # question back to us while the exchange is open, it is not forwarded again.
        key = query, request.over_tcp, rules.recursors
        # `LIMIT_S` does not apply here: each recursor has its own time limit.
        forwarded = await self._recurse(partial(self._forwarding.join, key, forward))
        if forwarded is None:
            return encode_error(request, Rcode.SERVFAIL, rules)
        is_denied = messages.is_denial(forwarded)
        if is_denied and (found := await self._resolve_unknown(request, rules, reads)):
            return found
        if is_denied and any(domain.is_subdomain(request.domain_name) for domain in rules.domains):
            # Our domain is below this name, and NXDOMAIN would deny that it exists.
            return messages.encode_relayed(request, forwarded, Rcode.NOERROR)
        if is_denied and _UNANSWERED in reads:
            # The name may be ours. Without an SOA record, a denial is not cached (RFC 2308, 5).
            return encode_error(request, Rcode.NXDOMAIN, rules)
        return messages.encode_relayed(request, forwarded, messages.rcode_of(forwarded))

    async def _resolve_unknown(
        self, request: DnsRequest, rules: Rules, reads: list[Found]
    ) -> bytes | None:
        """Look in the catalog for a name that no recursor knows. Return None if it is not there."""
        if _UNANSWERED in reads:
            return None
        steps = resolve_unknown(request.question(rules), rules, int(time.time()))
        reply = await self._run_steps(request, steps, rules, reads)
        return None if reply is None else self._encode(request, reply, rules)

    async def _recurse[T](self, ask: Callable[[], Awaitable[T]]) -> T:
        return await self._recursing.run(current_caller.get(), 1, ask)

    async def _run_steps(
        self, request: DnsRequest, steps: Steps[Reply | None], rules: Rules, reads: list[Found]
    ) -> Reply | None:
        """Run the resolver's steps and return its reply. Each read's result is added to `reads`."""
        with closing(steps):
            step = _next_step(steps.__next__)
            count = 0
            while not (step is None or isinstance(step, Reply)):
                count += 1
                try:
                    result = await self._perform(step, rules, reads)
                except NoPath as error:
                    if getattr(step, "datacenter", "") == self.agent.config.primary_datacenter:
                        raise Unavailable("no server of the primary datacenter is known") from error
                    step = _next_step(partial(steps.throw, error))
                    continue
                if request.over_tcp or count > _SHORT_STEPS_MAX:
                    resume = partial(self._resume, request, steps, result)
                    step = await self.input_slices.run(current_caller.get(), resume)
                else:
                    step = self._resume(request, steps, result)
            return step

    def _resume(
        self, request: DnsRequest, steps: Steps[Reply | None], result: object
    ) -> Step | Reply | None:
        if (kept := self._find_kept(request)) and kept[0].draws_max:
            # While this question waited, another question has cached a reply with the same
            # instances.
            return replace(kept[0], is_reusable=False)
        return _next_step(partial(steps.send, result))

    async def _perform(self, step: Step, rules: Rules, reads: list[Found]) -> Any:
        if isinstance(step, MayKeep):
            return all(each.source is not None for each in reads)
        if isinstance(step, Recurse):
            if not rules.recursors:
                return Reply()
            from registry.features.dns import recursors

            return await self._recurse(
                partial(recursors.resolve_alias, step.name, step.rdtype, rules)
            )
        here = replace(self._caller, token=self.agent.acl.tokens.dns)
        caller = here.in_datacenter(step.datacenter or here.datacenter)
        if not caller.has_path:
            raise NoPath
        async with asyncio.timeout(LIMIT_S):
            if isinstance(step, Read):
                reads.append(await self._read(caller, step, reads))
                return reads[-1].result.value
            # There is no lookup if the feature that provides it is disabled.
            if (lookup := self._lookups.get(step.kind)) is None:
                return LookupResult()
            found = await lookup(caller, step.request, self._options)
            self._count_stale(found.read)
            return found

    async def _read(self, caller: Caller, step: Read, earlier: list[Found]) -> Found:
        asked = read_for_lookup(caller, step.query, self._options)
        if step.is_optional:
            return await unless_outage(earlier[-1].result, asked) or _UNANSWERED
        if step.has_fallback:
            try:
                async with asyncio.timeout(self._fallback_s(caller, step)):
                    found = await asked
            except RegistryError, TimeoutError:
                return _UNANSWERED
        else:
            found = await asked
        self._count_stale(found.result)
        is_missing = found.result.value is None and caller.is_home
        if is_missing and self._is_own_node(step.query):
            # Our own node is not in the catalog, probably because the agent has not synced yet.
            # Sync and read again, or resolvers would cache an NXDOMAIN for this node.
            await self.agent.sync.flush()
            return Found(await read(caller, step.query, ReadOptions()))
        return found

    def _fallback_s(self, caller: Caller, step: Read) -> float | None:
        """A restarted agent waits longer than `FALLBACK_S` before it uses a stored result."""
        may_be_old = self._options.mode == "stale"
        is_stored = may_be_old and caller.views.has_stored(step.query, caller.token)
        return None if is_stored else FALLBACK_S

    def _count_stale(self, result: ReadResult | None) -> None:
        if result is not None and result.mode == "stale" and result.last_contact_ms >= STALE_MS:
            self.agent.metrics.count("dns.stale_queries")

    def _is_own_node(self, query: object) -> bool:
        own = fold(self.agent.node_name)
        return isinstance(query, NodeServices) and fold(query.node) == own


def _next_step(resume: Callable[[], Step]) -> Step | Reply | None:
    """Resume the resolver. Return its next step, or its result if it has ended."""
    try:
        return resume()
    except StopIteration as end:
        reply: Reply | None = end.value
        return reply


def _size(reply: Reply) -> int:
    """Estimate the memory of a reply. The answers of a large pool are taken to be alike."""
    every = len(reply.answers) // _MEASURED_MAX + 1
    answers = [it for each in reply.answers[::every] for it in (each.record, *each.additional)]
    sizes = [
        sum(_RECORD_BYTES + len(each.owner) + len(each.body) for each in records)
        for records in (answers, [*reply.authority, *reply.additional])
    ]
    return _ENTRY_BYTES + every * sizes[0] + sizes[1]


def _log(request: DnsRequest, took_ns: int) -> None:
    logger.debug(
        "request served from client: name=%s type=%s class=%s latency=%s client=%s "
        "client_network=%s",
        request.domain_name,
        RdataType.to_text(RdataType.make(request.rdtype)),
        RdataClass.to_text(RdataClass.make(request.rdclass)),
        format_duration(took_ns),
        format_address(request.client),
        "tcp" if request.over_tcp else "udp",
    )
