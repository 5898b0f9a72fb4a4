"""The verdicts for prepared answers, and rollouts with a real Prometheus."""

import json
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import msgspec
import pytest
from msgspec.structs import replace

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import registry_prometheus_judge
from registry_prometheus_judge.comparison import QueryFailed, judge
from registry_prometheus_judge.settings import Settings

from registry.hooks import RolloutInstance, RolloutStep, StepVerdict
from registry.testing.command_line import Stub, StubRequest
from registry.testing.ports import free_ports
from support.access.guarded import guarded_agent
from support.agents.programs import GOOD, fleet_of
from support.platforms.client_packages import need
from support.timing.waiting import until

pytestmark = pytest.mark.essential

_README = (Path(__file__).resolve().parents[1] / "README.md").read_text()
_EXAMPLE = json.loads(_README.split("```")[1].removeprefix("json"))
(METRIC,) = _EXAMPLE["plugins"]["settings"]["prometheus-judge"]["applications"]["web"].values()

A, B = (RolloutInstance(node="n", id=it, service="web", address=it, port=80) for it in "ab")
STEP = RolloutStep(
    release=2,
    application="web",
    step=1,
    steps=2,
    instances=(A,),
    others=(B,),
    began_ms=5000,
    since_ms=9000,
    is_baked=True,
)


def section(address: str, **metric: object) -> dict[str, Any]:
    return {"url": f"http://{address}", "applications": {"web": {"errors": METRIC | metric}}}


@pytest.fixture(scope="module")
def stub() -> Iterator[Stub]:
    with Stub() as running:
        yield running


async def verdict(stub: Stub, step: RolloutStep, *answers: str, **metric: object) -> str | None:
    """Each answer has the values of its series, with spaces between them."""

    def answer(_: StubRequest) -> tuple[int, bytes]:
        series = [{"value": [0, each]} for each in answers[len(stub.requests) - 1].split()]
        return 200, json.dumps({"data": {"resultType": "vector", "result": series}}).encode()

    stub.requests.clear()
    stub.answers["POST /api/v1/query"] = answer
    found = await judge(msgspec.convert(section(stub.address, **metric), Settings), step)
    return found.result if found else None


@pytest.mark.parametrize(
    ("own", "others", "metric", "expected"),
    [
        ("0.11", "0.1", {}, "pass"),
        ("0.13", "0.1", {}, "fail"),
        ("0.13", "0.1", {"margin_percent": 20}, "pass"),
        ("0.5", "0.9", {"worse": "lower"}, "fail"),
        ("+Inf", "1", {}, "fail"),
        ("", "0", {}, "wait"),
        ("NaN", "0", {}, "wait"),
        ("0", "", {}, "wait"),
        ("0", "+Inf", {}, "wait"),
    ],
)
async def test_verdicts(stub: Stub, own: str, others: str, metric: Any, expected: str) -> None:
    assert await verdict(stub, STEP, own, others, "1", **metric) == expected


@pytest.mark.parametrize(
    ("remark", "is_whole"),
    [
        ({"isPartial": True}, False),
        ({"warnings": ["receive series from store-1: connection refused"]}, False),
        ({"isPartial": False}, True),
        ({"warnings": ["PromQL warning: encountered a mix of histograms and floats"]}, True),
    ],
)
async def test_partial_data_gives_no_verdict(stub, remark, is_whole):
    answer = {"data": {"resultType": "vector", "result": [{"value": [0, "1"]}]}} | remark
    stub.answers["POST /api/v1/query"] = lambda _: (200, json.dumps(answer).encode())
    judging = judge(msgspec.convert(section(stub.address), Settings), STEP)
    if is_whole:
        assert (await judging).result == "pass"
    else:
        with pytest.raises(QueryFailed, match="partial"):
            await judging


@pytest.mark.parametrize(
    ("selector", "label"),
    [
        ('{"http.requests", "service.instance.id"=~"$instances"}', '"service.instance.id"'),
        ("""up{a="}", 'host.name' =~ '$instances'}""", "'host.name'"),
        ('up{"instance"=~"$instances", path=~`/{id}`}', "instance"),
    ],
)
async def test_a_label_may_be_quoted(stub: Stub, selector: str, label: str) -> None:
    query = f"avg(rate({selector}[$window]))"
    assert await verdict(stub, STEP, "0", "0", "1", query=query) == "pass"
    (count,) = parse_qs(stub.requests[-1].body.decode())["query"]
    own = selector.replace("$instances", "a:80")
    assert count.startswith(f"count(count by ({label}) (count_over_time({own}[")


async def test_each_instance_needs_data_to_pass_but_not_to_fail(stub: Stub) -> None:
    both = replace(STEP, instances=(A, B), others=())
    assert await verdict(stub, both, "0", "0", "2") == "pass"
    assert await verdict(stub, both, "0", "0", "1") == "wait"
    assert await verdict(stub, both, "1", "0", "1") == "fail"


async def test_what_is_compared(stub: Stub) -> None:
    assert await verdict(stub, replace(STEP, application="db")) is None
    assert await verdict(stub, replace(STEP, since_ms=round(time.time() * 1000))) == "wait"
    last = replace(STEP, instances=(A, replace(B, address="::1", profiles=("eu",))), others=())
    assert await verdict(stub, last, "0", "0", "1", "1", "0") == "fail"
    before = parse_qs(stub.requests[-1].body.decode())
    assert before["time"] == ["5.000"]
    assert r'{instance=~"\\x{5b}::1\\x{5d}:80"}' in before["query"][0]
    with pytest.raises(QueryFailed, match="one series"):
        await verdict(stub, STEP, "0 1")


@pytest.mark.parametrize(
    "metric",
    [{"query": "up"}, {"query": METRIC["query"] + "$x"}, {"instance": "$host"}, {"margn": 1}],
)
def test_wrong_metrics_are_refused(metric: Any) -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(section("h", **metric), Settings)


@contextmanager
def prometheus(folder: Path, address: str, target: str) -> Iterator[None]:
    job = {"job_name": "web", "honor_labels": True, "static_configs": [{"targets": [target]}]}
    config = folder / "prometheus.yml"
    config.write_text(json.dumps({"global": {"scrape_interval": "500ms"}, "scrape_configs": [job]}))
    flags = [f"--config.file={config}", f"--web.listen-address={address}", "--log.level=error"]
    with subprocess.Popen([need("prometheus"), *flags], cwd=folder) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.mark.slow
async def test_rollouts_with_prometheus(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry_prometheus_judge, "INTERVAL_S", 0.3)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    counts = Counter[str]()
    odd = '"}\\|.*(é'  # in each label, to be escaped
    own = section(address, instance=f"$id{odd}") | {"window_min_s": 2}

    def metrics(_: StubRequest) -> tuple[int, bytes]:
        """A program fails its requests if `limit` programs have that setting."""
        users = sum("limit" in each.values for each in programs)
        for each in programs:
            label = json.dumps(each.id + odd, ensure_ascii=False)
            fails = users >= each.values.get("limit", 99)
            for code, count in ((200, 10), (500, 10 * fails)):
                counts[f'http_requests_total{{instance={label},code="{code}"}}'] += count
        return 200, "".join(f"{name} {count}\n" for name, count in counts.items()).encode()

    async def release(text: str) -> Any:
        exporter.requests.clear()
        await until(lambda: len(exporter.requests) > 6, seconds=90)  # a past to compare with
        return await fleet.result(await fleet.apply({"web/default.yaml": text}, GOOD))

    async with AsyncExitStack() as stack:
        agent = await stack.enter_async_context(
            guarded_agent(
                {"prometheus-judge": registry_prometheus_judge},
                selection={"settings": {"prometheus-judge": own}},
            )
        )
        fleet = await stack.enter_async_context(fleet_of(agent, {"web/default.yaml": "a: 1"}))
        programs = await fleet.start(3)
        exporter = stack.enter_context(Stub())
        exporter.answers["GET /metrics"] = metrics
        with prometheus(tmp_path, address, exporter.address):
            good = await release("a: 2")
            assert good["State"] == "promoted"
            assert good["Reason"].endswith("the judge prometheus passed it")
            now_ms = round(time.time() * 1000)
            scraped = replace(A, id=programs[0].id)
            step = replace(STEP, instances=(scraped, B), others=(), began_ms=now_ms)
            partly = await judge(msgspec.convert(own, Settings), step)
            assert partly == StepVerdict("wait", "only 1 of 2 instances have data for errors")
            for limit, where in ((3, "before the rollout"), (1, "on the other instances")):
                bad = await release(f"limit: {limit}")
                assert (bad["State"], bad["Taken"], bad["Ready"]) == ("failed", limit, limit)
                assert bad["Reason"].endswith(f"against 0 {where}")
        number = await fleet.apply({"web/default.yaml": "a: 3"}, GOOD)
        held = await agent.until(f"release/rollout/web?release={number}", lambda it: it["Held"])
        assert (held["State"], held["Taken"]) == ("running", 1)
        assert "prometheus cannot answer" in held["Held"]
