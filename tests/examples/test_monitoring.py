"""Prometheus scrapes a secured cluster with examples/deploy/monitoring, and runs its queries."""

import asyncio
import json
import re
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest
import yaml

from registry.app.reference.metrics import sections
from registry.hooks import LeaderTask, LogEngine, hookimpl
from registry.testing.in_process import InProcessAgent, agent_in_process
from registry.testing.memory_engine import LogInMemory
from registry.testing.process import free_ports
from registry.values.telemetry.metric_specs import MetricSpec
from support.access.authorities import VERIFY, FileAuthority
from support.access.guarded import ACL, AS_ROOT, Guarded
from support.platforms.client_packages import need
from support.timing.waiting import until

FOLDER = Path(__file__).resolve().parents[2] / "examples/deploy/monitoring"

#: The dashboard's variables, as Grafana fills them in.
VARIABLES = {"$job": "registry", "$datacenter": ".*", "$__rate_interval": "1m"}

_SELECTOR = re.compile(r"(\w+)\{([^}]*)\}")
_GROUPING = re.compile(r"\b(?:by|on) \(([^)]*)\)")
_SHOWN = re.compile(r"\$labels\.(\w+)|\{\{(\w+)\}\}")


class Plugin:
    """Provides a log engine, and a task that fails."""

    @hookimpl
    def registry_log_engines(self) -> list[LogEngine]:
        log = LogInMemory()
        return [LogEngine(name="db", open=lambda settings, name: log)]

    @hookimpl
    def registry_leader_tasks(self) -> list[LeaderTask]:
        async def fail(*_: object) -> None:
            raise RuntimeError("on purpose")

        return [LeaderTask(name="fail", run=fail)]


def queries() -> Iterator[tuple[str, str]]:
    """Yield each query of rules and dashboard, with the text that shows its labels."""
    for group in yaml.safe_load((FOLDER / "alerts.yml").read_text())["groups"]:
        yield from ((rule["expr"], rule["annotations"]["summary"]) for rule in group["rules"])
    text = (FOLDER / "dashboard.json").read_text()
    for name, value in VARIABLES.items():
        text = text.replace(name, value)
    dashboard = json.loads(text)
    for variable in dashboard["templating"]["list"][1:]:
        selector, label = variable["query"].removeprefix("label_values(")[:-1].rsplit(", ", 1)
        yield f"count by ({label}) ({selector})", ""
    for panel in dashboard["panels"]:
        yield from (
            (each["expr"], each.get("legendFormat", "")) for each in panel.get("targets", ())
        )


@asynccontextmanager
async def secured(
    root: Path, authority: FileAuthority, server: InProcessAgent | None
) -> AsyncIterator[InProcessAgent]:
    """Run a server on a log engine, or a client agent of `server`."""
    role = "client" if server else "server"
    ports = dict(
        zip(("http", "https", "dns", "server", "serf_lan", "serf_wan"), free_ports(6), strict=True)
    )
    config: dict[str, Any] = {
        **authority.issue(f"{role}.dc1.consul", minutes=99 * 24 * 60),
        **VERIFY,
        "node_name": role,
        "ports": ports,
        "acl": ACL,
    }
    if server:
        config["start_join"] = [f"127.0.0.1:{server.node.config.ports.serf_lan}"]
        config["telemetry"] = {"enable_host_metrics": True}
    else:
        config |= {"server": True, "bootstrap": True, "log_engine": "db"}
    started = agent_in_process({"db": Plugin()}, config=config, arguments=(), data_dir=root / role)
    async with started as agent:

        async def can_write() -> bool:
            return (await agent.http.put("/v1/kv/a", headers=AS_ROOT, timeout=60)).is_success

        await until(can_write, seconds=60)
        yield agent


@asynccontextmanager
async def prometheus(
    folder: Path, agents: list[InProcessAgent]
) -> AsyncIterator[httpx.AsyncClient]:
    """Run Prometheus with the example's file, in which only targets and pace are changed."""
    config = yaml.safe_load((folder / "prometheus.yml").read_text())
    config["global"] |= {"scrape_interval": "2s"}
    (job,) = config["scrape_configs"]
    labels = job["static_configs"][0]["labels"]
    job["static_configs"] = [
        {"targets": [f"127.0.0.1:{agent.node.config.ports.https}"], "labels": labels | role}
        for agent, role in zip(agents, ({}, {"role": "client"}), strict=True)
    ]
    (folder / "prometheus.yml").write_text(json.dumps(config))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [need("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
    process = await asyncio.create_subprocess_exec(
        *command, f"--web.listen-address={address}", cwd=folder
    )
    try:
        async with httpx.AsyncClient(base_url=f"http://{address}/api/v1/", timeout=60) as api:
            yield api
    finally:
        process.kill()
        await process.wait()


async def ask(api: httpx.AsyncClient, query: str) -> list[dict[str, str]]:
    """Return the labels of each series in the result."""
    answer = await api.post("query", data={"query": query})
    assert answer.is_success, (query, answer.text)
    return [each["metric"] for each in answer.json()["data"]["result"]]


def spec_of(name: str) -> MetricSpec | None:
    """Return the description of a metric, by its name in Prometheus."""
    specs = [spec for group in sections().values() for spec in group]
    for spec in sorted(specs, key=lambda spec: spec.is_pattern):
        pattern = re.sub(r"[.-]", "_", spec.name)
        if spec.is_pattern:
            pattern = re.sub(r"[A-Z]+", ".+", pattern)
        if re.fullmatch(pattern, name.removeprefix("consul_")):
            return spec
    return None


def assert_described(text: str) -> None:
    """The reference has each metric of a response of `/metrics`, with its type and labels."""
    for name, kind in re.findall(r"(?m)^# TYPE (\S+) (\w+)", text):
        spec = spec_of(name)
        assert spec is not None, name
        assert spec.kind == kind, name
        assert f"# HELP {name} {spec.meaning}" in text
        for labels in re.findall(rf"(?m)^{name}\{{(.*)\}}", text):
            assert set(re.findall(r'(\w+)="', labels)) - {"quantile"} == set(spec.labels), name


@pytest.mark.slow
async def test_all_queries_find_their_metrics_and_labels(tmp_path: Path) -> None:
    folder = Path(shutil.copytree(FOLDER, tmp_path / "monitoring"))
    authority = FileAuthority(tmp_path, days=900)
    files = authority.issue("cli.dc1.consul")
    shutil.copy(files["ca_file"], folder / "consul-agent-ca.pem")
    shutil.copy(files["cert_file"], folder / "dc1-cli-consul-0.pem")
    shutil.copy(files["key_file"], folder / "dc1-cli-consul-0-key.pem")
    async with (
        secured(tmp_path, authority, None) as server,
        secured(tmp_path, authority, server) as client,
    ):
        token = await Guarded(server).issue((folder / "policy.hcl").read_text())
        (folder / "registry.token").write_text(f"{token.secret}\n")
        assert (await server.http.get("/v1/kv/a", headers=token.headers)).status_code == 403
        async with prometheus(folder, [server, client]) as api:

            async def has_scraped() -> bool:
                try:
                    is_ready = (await api.get("status/config")).is_success
                except httpx.ConnectError:
                    return False
                # The first scrape may come before a slow collector's result, or the task's failure.
                late = (
                    "consul_state_nodes",
                    "consul_plugin_errors",
                    "consul_host_disk_size",
                    "consul_findings",
                )
                query = f"count(consul_version) == 2 and count({' and on (instance) '.join(late)})"
                return is_ready and bool(await ask(api, query))

            await until(has_scraped, seconds=90)
            labels: dict[str, set[str]] = {
                "ALERTS": {"alertname", "alertstate", "severity", "job", "datacenter", "instance"}
            }
            for series in await ask(api, '{job="registry"}'):
                labels.setdefault(series["__name__"], set()).update(series)
            for query, text in queries():
                await ask(api, query)
                selectors = _SELECTOR.findall(query)
                assert len(selectors) >= len(re.findall(r"\b(?:consul|process)_", query)), query
                for name, matchers in selectors:
                    assert set(re.findall(r'(\w+)=~?"', matchers)) <= labels[name], query
                used = re.findall(r"\w+", " ".join(_GROUPING.findall(query)))
                used += ["".join(groups) for groups in _SHOWN.findall(text)]
                assert set(used) <= set().union(*(labels[name] for name, _ in selectors)), query
        assert not [name for name in labels if name.startswith("consul_http_PUT")]
        assert "exported_datacenter" not in labels["consul_members_failed"]
        for agent in (server, client):
            assert_described((await agent.http.get("/metrics", headers=token.headers)).text)
