"""Rows in which a client agent runs many health checks. An operation is one run of a check."""

import json
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec
from msgspec.structs import replace

from benchmarks.agents import MASTER, Agent, Config, Refused, poll
from benchmarks.generator import Outcome
from benchmarks.results import Figures
from benchmarks.rows.quiet_leader import with_quiet_leader
from benchmarks.rows.row import Row
from benchmarks.scenes import start_client
from benchmarks.sides import Side

#: Seconds. In equal parts, they make 0.45 runs a second for each check.
_USUAL_INTERVALS = (1, 2, 5, 10)

#: The agent's first runs and its first sync with the catalog are not measured.
_SETTLE_S = 2


def probes(kind: str, count: int, every: Sequence[int] = _USUAL_INTERVALS, **fields: str) -> Row:
    """Run `count` checks of the kind "http", "tcp" or "script", whose targets are healthy."""
    intervals = [every[number % len(every)] for number in range(count)]

    def measure(side: Side) -> Figures:
        target = _Target(side, kind, intervals)
        checks = [
            target.definition(number) | fields | {"interval": f"{interval}s"}
            for number, interval in enumerate(intervals)
        ]
        with target.listening() as process, _agent_with(side, checks) as agent:
            time.sleep(_SETTLE_S)
            with side.profiled():
                # The CPU time of an agent includes that of its scripts.
                line = _exchange(process, [each.pid for each in side.fleet.agents])
            figures = side.figures(msgspec.json.decode(line, type=Outcome))
            return replace(figures, rss_mib=agent.rss_mib(), error=_blame(agent) or figures.error)

    return Row(measure)


def ttl_updates() -> Row:
    """Update 500 of 1,000 TTL checks each second."""

    def measure(side: Side) -> Figures:
        with _agent_with(side, [{"ttl": "60s"}] * 1000) as agent:
            figures = side.load(
                addr=agent.address,
                method="PUT",
                path="/v1/agent/check/update/service:app<<i%1000>>",
                body='{"Status":"passing","Output":"alive"}',
                rate=500,
                warm=2.1,  # each check has its output before the measured time
            )
            if agent.get("/v1/agent/checks")["service:app7"]["Output"] != "alive":
                raise RuntimeError("an update was lost")
            return replace(figures, rss_mib=agent.rss_mib())

    return Row(measure)


def external(count: int, every_s: int = 10) -> Row:
    """Let two probers run HTTP checks. A peer without probers runs them as checks of two agents."""

    def measure(side: Side) -> Figures:
        target = _Target(side, "http", [every_s] * count)
        checks = [target.definition(n) | {"interval": f"{every_s}s"} for n in range(count)]

        def passing() -> int:
            found = side.back.get("/v1/health/state/passing")
            return sum(each["CheckID"] != "serfHealth" for each in found)

        def one_interval() -> Figures:
            with side.profiled():
                line = _exchange(process, [each.pid for each in side.fleet.agents])
            return side.figures(msgspec.json.decode(line, type=Outcome))

        with target.listening(every_s) as process:
            has_probers = _start_external(side, checks)
            poll("the first results", lambda: passing() == count, 120, 1)
            time.sleep(_SETTLE_S)
            figures = with_quiet_leader(side, one_interval) if has_probers else one_interval()
            if passing() != count or (figures.rate or 0) < 0.9 * count / every_s:
                raise RuntimeError("healthy targets are not passing, or are not probed")
            return figures

    return Row(measure, is_repeatable=False)


def _start_external(side: Side, checks: list[Config]) -> bool:
    """Start two agents for these checks, which begin as critical. Returns True for probers."""
    try:
        side.back.get("/v1/internal/ui/external-checks")
    except Refused:
        own = [each | {"name": f"c{n}", "token": MASTER} for n, each in enumerate(checks)]
        for half in (own[::2], own[1::2]):
            start_client(side, checks=half)
        return False
    for _ in range(2):
        start_client(side, external_check_cidrs=["127.0.0.0/8"]).ready()
    check = {"Name": "up", "ServiceID": "db", "Definition": checks[0] | {"http": "<<i|l>>"}}
    service = {"ID": "db", "Service": "app<<i%100>>"}
    body = json.dumps(
        {"Node": "db<<i>>", "Address": "10.0.0.7", "Service": service, "Check": check}
    )
    urls = [each["http"] for each in checks]
    side.prepare(path="/v1/catalog/register", body=body, list=urls, count=len(urls))
    return True


class _Target:
    """What the checks probe: the load generator in the mode of `load/target.go`."""

    def __init__(self, side: Side, kind: str, intervals: list[int]) -> None:
        self._bench = side.bench
        self._kind = kind
        self._intervals = intervals
        self._ip = side.bench.next_address()
        self._marks: Path = side.bench.new_directory()
        self._bash = shutil.which("bash")

    def definition(self, number: int) -> Config:
        match self._kind:
            case "http":
                return {"http": f"http://{self._ip}:20000/health/{number}"}
            case "tcp":
                return {"tcp": f"{self._ip}:{21000 + number}"}
        return {"args": [self._bash, "-c", f"echo $EPOCHREALTIME >> {self._marks}/{number}"]}

    @contextmanager
    def listening(self, seconds: float = 0) -> Iterator[subprocess.Popen[str]]:
        job = {
            "mode": "target",
            "method": self._kind,
            "addr": self._ip,
            "dir": str(self._marks),
            "intervals": self._intervals,
            "seconds": seconds or self._bench.seconds * 2.5,
        }
        pipe = subprocess.PIPE
        with subprocess.Popen(
            [self._bench.generator], stdin=pipe, stdout=pipe, text=True
        ) as process:
            try:
                _exchange(process, job)
                yield process
            finally:
                process.kill()


def _exchange(process: subprocess.Popen[str], message: object) -> str:
    """Send one line of JSON to the target, and return its next line."""
    assert process.stdout
    print(json.dumps(message), file=process.stdin, flush=True)
    line: str = process.stdout.readline()
    if not line:
        raise RuntimeError("the target of the checks has ended")
    return line


@contextmanager
def _agent_with(side: Side, checks: list[Config]) -> Iterator[Agent]:
    """Run a client agent with one service for each check. Enters when the catalog has them all."""
    services = [
        {
            "id": f"app{number}",
            "name": f"app{number % 100}",
            "port": 10000 + number,
            "check": {"status": "passing", **check},
        }
        for number, check in enumerate(checks)
    ]
    config = {"retry_join": [side.back.ip], "enable_local_script_checks": True}
    agent = side.fleet.start(config | {"services": services})
    try:
        path = f"/v1/health/node/{agent.name}"
        poll("the checks in the catalog", lambda: len(side.back.get(path)) > len(checks), 90, 0.5)
        yield agent
    finally:
        side.fleet.leave(agent)


def _blame(agent: Agent) -> str:
    """Return an error if the agent reports a healthy target as not passing, else ""."""
    bad = [each for each in agent.get("/v1/agent/checks").values() if each["Status"] != "passing"]
    return f"{len(bad)} healthy targets are not passing: {bad[0]['Output'][:100]}" if bad else ""
