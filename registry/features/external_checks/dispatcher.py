"""Decides which probers run each check, and what their results mean. It does no I/O.

Rendezvous hashing gives each check its own order of the probers, so few checks move when a prober
comes or goes. The first prober runs the check. While the check fails there, the next prober runs it
too, and the better result counts: so a prober that has lost its network cannot mark a healthy
service as failed.

Time is counted in ticks of one second. A stalled leader does not tick, so it does not mistake its
own pause for silent probers.
"""

import itertools
from dataclasses import dataclass, field
from hashlib import blake2b

from registry.agent.outbound.networks import AllowedNetworks
from registry.api_objects.diagnostics import ExternalCheck
from registry.errors import Rejected
from registry.features.external_checks.calls import BATCH_MAX, HeartbeatCall, Job, Result, Work
from registry.features.external_checks.definitions import host_of
from registry.values.catalog import CRITICAL, PASSING, WARNING, Check, ip_of
from registry.values.sizes import limits
from registry.values.text.durations import SECOND

#: How many probers must agree on a failure, if that many can run the check.
WITNESSES = 2
#: A prober loses its jobs after this time without a heartbeat.
SILENT_TICKS = 10
#: For this long after a prober's first heartbeat, a failure that only this prober reports is
#: ignored. After an election or an outage, the probers that could confirm it may just be late.
PROBATION_TICKS = 10
#: Suppose that a check fails on prober A and passes on prober B, and then B disappears. A's failure
#: is ignored for this long, because B may just be restarting.
RETURN_TICKS = 30
#: If a prober has reported no result for a check after this long, a second prober gets it too.
OVERDUE_TICKS = 60
#: The least `DeregisterCriticalServiceAfter`, as on an agent.
DEREGISTER_TICKS_MIN = 60
#: The maximum number of probers. Each costs the leader a call per tick, and a hash per check.
PROBERS_MAX = 64

#: The node and the id of a check, in lower case.
Key = tuple[str, str]


@dataclass(slots=True, eq=False)
class _Prober:
    name: str
    networks: AllowedNetworks
    probation_ends: int
    heard_at: int = 0
    cursor: str = ""
    runs: dict[int, _Run] = field(default_factory=dict)
    unsent: dict[int, Job | None] = field(default_factory=dict)


@dataclass(slots=True)
class _Run:
    number: int
    key: Key
    result: Result | None = None


@dataclass(slots=True)
class _Entry:
    check: Check
    #: Why no prober may run the check, or "".
    obstacle: str
    runs: dict[_Prober, _Run] = field(default_factory=dict)


class Dispatcher:
    """The probers and checks during one leader's term. Call `decide` for each key in `changed`."""

    def __init__(self, epoch: str) -> None:
        """`epoch` is a unique id. It keeps an earlier leader's cursors from matching ours."""
        self._epoch = epoch
        self._numbers = itertools.count()
        self._now = 0
        self._waiting_since: dict[Key, int] = {}
        self._deregister_at: dict[Key, int] = {}
        self.probers: dict[str, _Prober] = {}
        self.entries: dict[Key, _Entry] = {}
        self.changed: dict[Key, None] = {}

    def put(self, key: Key, check: Check, obstacle: str = "") -> None:
        """Add or update a check. The probers' results are discarded if its definition changed."""
        old = self.entries.get(key)
        if old and (old.check.definition, old.obstacle) == (check.definition, obstacle):
            old.check = check
        else:
            self.remove(key)
            self.entries[key] = _Entry(check, obstacle)
        self.changed[key] = None

    def remove(self, key: Key) -> None:
        self._waiting_since.pop(key, None)
        self._deregister_at.pop(key, None)
        if entry := self.entries.pop(key, None):
            _keep_runs(entry, {})

    def heartbeat(self, call: HeartbeatCall, *, is_alone: bool = False) -> Work:
        """Record a prober's results, and return the changes to its jobs.

        `is_alone` means that the cluster has no other agent, so no second prober need be waited
        for.
        """
        known = prober = self.probers.get(call.node)
        # The prober has restarted, or missed our last answer.
        if prober is None or prober.cursor != call.cursor:
            prober = self._join(call, 0 if is_alone else PROBATION_TICKS)
        prober.heard_at, prober.cursor = self._now, f"{self._epoch}/{next(self._numbers)}"
        for number, result in call.results:
            if run := prober.runs.get(number):
                run.result = result
                self.changed[run.key] = None
        numbers = list(itertools.islice(prober.unsent, BATCH_MAX))
        return Work(prober.cursor, prober is not known, {n: prober.unsent.pop(n) for n in numbers})

    def _join(self, call: HeartbeatCall, probation_ticks: int) -> _Prober:
        if call.node not in self.probers and len(self.probers) >= PROBERS_MAX:
            raise Rejected(f"the datacenter already has {PROBERS_MAX} probers")
        limits.validate_sizes(call)
        try:
            networks = AllowedNetworks(call.cidrs)
        except ValueError as error:
            raise Rejected("the prober has an invalid network") from error
        prober = _Prober(call.node, networks, self._now + probation_ticks)
        if former := self.probers.get(call.node):
            self._drop(former)
            prober.probation_ends = max(prober.probation_ends, former.probation_ends)
        self.probers[call.node] = prober
        self.changed |= dict.fromkeys(self.entries)
        return prober

    def tick(self) -> None:
        self._now += 1
        for prober in list(self.probers.values()):
            if is_silent := self._now - prober.heard_at > SILENT_TICKS:
                self._drop(prober)
            if is_silent or prober.probation_ends == self._now:
                self.changed |= {run.key: None for run in prober.runs.values()}
        began = self._now - OVERDUE_TICKS
        self.changed |= {key: None for key, at in self._waiting_since.items() if at == began}
        self.changed |= {key: None for key, at in self._deregister_at.items() if at == self._now}

    def _drop(self, prober: _Prober) -> None:
        del self.probers[prober.name]
        for run in prober.runs.values():
            for other, theirs in self.entries[run.key].runs.items():
                if _outcome(theirs) == CRITICAL and _outcome(run) in (PASSING, WARNING):
                    other.probation_ends = self._now + RETURN_TICKS

    def decide(self, key: Key) -> Result | None:
        """Assign a check to probers. Return their combined result, or None if it is undecided."""
        if (entry := self.entries.get(key)) is None:
            return None
        self._assign(key, entry)
        result = self._verdict(key, entry)
        after_ns = entry.check.definition.deregister_critical_service_after_ns
        if result and result.outcome == CRITICAL and after_ns > 0 and entry.check.service_id:
            self._deregister_at.setdefault(
                key, self._now + max(after_ns // SECOND, DEREGISTER_TICKS_MIN)
            )
        else:
            self._deregister_at.pop(key, None)
        return result

    def must_deregister(self, key: Key) -> bool:
        """Whether the check has been failing for at least `DeregisterCriticalServiceAfter`."""
        return key in self._deregister_at and self._deregister_at[key] <= self._now

    def _verdict(self, key: Key, entry: _Entry) -> Result | None:
        results = {prober: run.result for prober, run in entry.runs.items() if run.result}
        if is_waiting := len(results) < len(entry.runs):
            self._waiting_since.setdefault(key, self._now)
        else:
            self._waiting_since.pop(key, None)
        found = [(prober, each) for prober, each in results.items() if each.outcome != "refused"]
        if not found:
            return None
        prober, last = found[-1]
        if last.outcome != CRITICAL or len(found) == WITNESSES:
            return last
        may_get_witness = prober.probation_ends > self._now or (
            is_waiting and not self._is_overdue(key)
        )
        return None if may_get_witness else last

    def _assign(self, key: Key, entry: _Entry) -> None:
        """Assign probers in order, until one passes, enough have failed, or a result is pending."""
        runs: dict[_Prober, _Run] = {}
        left = {CRITICAL: WITNESSES, "pending": 2 if self._is_overdue(key) else 1}
        for prober in sorted(self._candidates(entry), key=lambda each: _rank(each.name, key)):
            run = runs[prober] = entry.runs.get(prober) or self._start(prober, key, entry.check)
            if (outcome := _outcome(run)) != "refused":
                left[outcome] = left.get(outcome, 1) - 1
                if not left[outcome]:
                    break
        _keep_runs(entry, runs)

    def _candidates(self, entry: _Entry) -> list[_Prober]:
        """Return the probers that may reach the target. For a host name, all are candidates."""
        if entry.obstacle:
            return []
        host = host_of(entry.check.definition)
        is_name = ip_of(host) is None
        return [each for each in self.probers.values() if is_name or each.networks.allows(host)]

    def _start(self, prober: _Prober, key: Key, check: Check) -> _Run:
        run = _Run(next(self._numbers), key)
        owner = f"service {check.service_name}" if check.service_id else f"node {check.node}"
        prober.runs[run.number] = run
        prober.unsent[run.number] = Job("/".join(key), owner, check.definition)
        return run

    def _is_overdue(self, key: Key) -> bool:
        return self._now - self._waiting_since.get(key, self._now) >= OVERDUE_TICKS

    def describe(self, key: Key) -> ExternalCheck:
        entry = self.entries[key]
        probers = {prober.name: _outcome(run) for prober, run in entry.runs.items()}
        check = entry.check
        problem = entry.obstacle or self._problem(key, entry)
        return ExternalCheck(check.node, check.check_id, check.service_name, problem, probers)

    def _problem(self, key: Key, entry: _Entry) -> str:
        if not self.probers:
            return "there is no prober: set external_check_cidrs on an agent, or see its log"
        if not entry.runs and not self._candidates(entry):
            return "its address is not in any prober's external_check_cidrs"
        results = [run.result for run in entry.runs.values() if run.result]
        if any(each.outcome != "refused" for each in results):
            return ""
        if results and len(results) == len(entry.runs):
            return f"each prober refuses it: {results[0].output}"
        return "its probers are overloaded, or keep restarting" if self._is_overdue(key) else ""


def _keep_runs(entry: _Entry, runs: dict[_Prober, _Run]) -> None:
    """Replace the runs of a check, and stop the runs that are no longer needed."""
    for prober, run in entry.runs.items():
        if prober not in runs:
            del prober.runs[run.number]
            if prober.unsent.pop(run.number, None) is None:
                prober.unsent[run.number] = None
    entry.runs = runs


def _outcome(run: _Run) -> str:
    return run.result.outcome if run.result else "pending"


def _rank(prober: str, key: Key) -> bytes:
    return blake2b("\0".join((prober, *key)).encode(), digest_size=8).digest()
