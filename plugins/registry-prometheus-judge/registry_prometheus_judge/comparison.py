"""Compares the metrics of instances on a new release with other instances, or with the past."""

import json
import math
import re
import ssl
import time
from collections.abc import Sequence
from string import Template

import httpx
from msgspec.structs import asdict, replace

from registry.hooks import RolloutInstance, RolloutStep, StepVerdict
from registry.plugin_api import set_peer_rules

from .settings import Metric, Settings

TIMEOUT_S = 10.0
ANSWER_BYTES_MAX = 1 << 20
#: The longest time span that is queried. A longer step is judged by its most recent part.
WINDOW_MS_MAX = 3_600_000


class QueryFailed(Exception):
    """Prometheus has given no usable answer, so the rollout is held."""


def _tls_context(ca_file: str) -> ssl.SSLContext:
    if ca_file:
        return set_peer_rules(ssl.create_default_context(cafile=ca_file))
    return set_peer_rules(httpx.create_ssl_context(trust_env=False))


async def judge(settings: Settings, step: RolloutStep) -> StepVerdict | None:
    metrics = settings.applications.get(step.application, settings.applications.get("*"))
    if not metrics:
        return None
    now_ms = round(time.time() * 1000)
    if now_ms - step.since_ms < settings.window_min_s * 1000:
        return StepVerdict("wait", f"it needs the data of {settings.window_min_s:g} s")
    async with httpx.AsyncClient(
        base_url=settings.url,
        headers=settings.headers,
        timeout=TIMEOUT_S,
        trust_env=False,
        verify=_tls_context(settings.ca_file),
    ) as client:
        verdict = StepVerdict("pass")
        for part in _by_profiles(step):
            for name, metric in metrics.items():
                verdict = await _objection(client, name, metric, part, now_ms) or verdict
                if verdict.result == "fail":
                    return verdict
        return verdict


def _by_profiles(step: RolloutStep) -> list[RolloutStep]:
    """Split a step by profiles, so that a large healthy profile hides no small failing one."""
    parts: dict[tuple[str, ...], tuple[list[RolloutInstance], list[RolloutInstance]]] = {}
    for side, instances in enumerate((step.instances, step.others)):
        for each in instances:
            parts.setdefault(each.profiles, ([], []))[side].append(each)
    return [
        replace(step, instances=tuple(own), others=tuple(others))
        for own, others in parts.values()
        if own
    ]


async def _objection(
    client: httpx.AsyncClient, name: str, metric: Metric, step: RolloutStep, now_ms: int
) -> StepVerdict | None:
    async def value_of(labels: set[str], at_ms: int, template: str = metric.query) -> float:
        query = Template(template).safe_substitute(
            instances="|".join(map(escaped, sorted(labels))),
            window=f"{min(now_ms - step.since_ms, WINDOW_MS_MAX)}ms",
            application=json.dumps(step.application)[1:-1],
        )
        return await _query(client, query, at_ms)

    own = _labels(metric, step.instances)
    others = _labels(metric, step.others) - own  # never compare an instance with itself
    if math.isnan(value := await value_of(own, now_ms)):
        return StepVerdict("wait", f"no data for {name} with the release")
    baseline = await (value_of(others, now_ms) if others else value_of(own, step.began_ms))
    where = "on the other instances" if others else "before the rollout"
    if not math.isfinite(baseline):
        return StepVerdict("wait", f"no data for {name} {where}")
    if metric.is_worse(value, baseline):
        return StepVerdict("fail", f"{name} is {value:.4g}, against {baseline:.4g} {where}")
    if (seen := await value_of(own, now_ms, metric.count_query)) != len(own):
        return StepVerdict("wait", f"only {seen:g} of {len(own)} instances have data for {name}")
    return StepVerdict("wait", f"{name} is infinite") if math.isinf(value) else None


def _labels(metric: Metric, instances: Sequence[RolloutInstance]) -> set[str]:
    def label(it: RolloutInstance) -> str:
        is_bracketed = ":" in it.address and "$address:" in metric.instance
        address = f"[{it.address}]" if is_bracketed else it.address
        return Template(metric.instance).safe_substitute(asdict(it), address=address)

    return set(map(label, instances))


def escaped(value: str) -> str:
    """Escape a value for use as a literal in a regular expression inside a PromQL string."""
    return re.sub(r"[^A-Za-z0-9_:-]", lambda found: rf"\\x{{{ord(found[0]):x}}}", value)


async def _query(client: httpx.AsyncClient, query: str, at_ms: int) -> float:
    """Return the value of a query at a time, or NaN if there is no data."""
    form = {"query": query, "time": f"{at_ms / 1000:.3f}"}
    body = bytearray()
    async with client.stream("POST", "api/v1/query", data=form) as response:
        async for part in response.aiter_bytes():
            body += part
            if len(body) > ANSWER_BYTES_MAX:
                raise QueryFailed("the answer is too large: aggregate the query, as with sum()")
    if not response.is_success:
        text = body[:300].decode(errors="replace")
        raise QueryFailed(f"Prometheus answered {response.status_code}: {text}")
    match json.loads(body):
        case {"isPartial": True}:  # VictoriaMetrics
            raise QueryFailed("the answer is partial")
        # Thanos names a missing store here. Remarks about the query itself begin with "PromQL".
        case {"warnings": [*warnings]} if lacks := [
            each for each in map(str, warnings) if not each.startswith("PromQL ")
        ]:
            raise QueryFailed(f"the answer may be partial: {lacks[0][:300]}")
        case {"data": {"resultType": "vector", "result": []}}:
            return math.nan
        case {"data": {"resultType": "vector", "result": [{"value": [_, str(value)]}]}}:
            return float(value)
    raise QueryFailed("a query must return one series: aggregate it, as with sum()")
