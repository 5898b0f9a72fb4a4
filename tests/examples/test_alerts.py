"""The alert rules of examples/deploy/monitoring, as `promtool` evaluates them."""

import json
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from support.platforms.client_packages import need

ROOT = Path(__file__).resolve().parents[2]
ALERTS = ROOT / "examples/deploy/monitoring/alerts.yml"
RULES = [rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]]

DAY = 86400

#: Series with labels of their own.
BACKUP = 'consul_findings check="backup",severity="warning",'
DISK = 'consul_findings check="disk",severity="warning",'
DNS = 'consul_findings check="dns",severity="critical",'
PASSING = 'consul_catalog_instances service="web",state="passing",'
CRITICAL = 'consul_catalog_instances service="web",state="critical",'
WARNING = 'consul_catalog_instances service="web",state="warning",'

AGENT = {
    "up": 1,
    "consul_version": 1,
    "consul_client_rpc_failed": 7,
    "consul_agent_checks_late": 7,
    "consul_plugin_errors": 7,
    "consul_agent_tls_cert_expiry": 300 * DAY,
    "consul_agent_tls_cert_expiring": 0,
    "consul_agent_tls_ca_expiry": 900 * DAY,
    "consul_agent_tls_ca_expiring": 0,
    "process_open_fds": 50,
    "process_max_fds": 1000,
}
SERVER = AGENT | {
    "consul_server_hasLeader": 1,
    "consul_autopilot_healthy": 1,
    "consul_autopilot_failure_tolerance": 1,
    "consul_members_failed": 0,
    "consul_state_differing_servers": 0,
    "consul_raft_state_leader": 5,
    "consul_raft_transition_heartbeat_timeout": 5,
    "consul_raft_last_index": 9000,
    "consul_raft_applied_index": 8990,
    "consul_host_disk_used_percent": 40,
    "consul_host_disk_inodes_percent": 4,
    "consul_log_engine_available": 1,
    "consul_log_engine_serving": 1,
    "consul_log_engine_warnings": 0,
    "consul_release_held": 0,
    "consul_release_last_taken_back": 0,
    "consul_catalog_services_down": 0,
    **dict.fromkeys((BACKUP, DISK, DNS, WARNING, CRITICAL), 0),
    PASSING: 1,
}
#: Servers a, b and c, and the client w with a certificate of `auto_encrypt`, are in dc1. The server
#: z of dc2 stays healthy, and must not hide their trouble.
HEALTHY = dict.fromkeys("abcz", SERVER) | {"w": AGENT | {"consul_agent_tls_cert_expiry": DAY}}

#: Minutes. All is healthy until the first, and the alerts are read at the second.
BEGIN, END = 5, 25


class Case(NamedTuple):
    """`changes` has the values from `BEGIN` on, one a minute, in the notation of `promtool`."""

    name: str
    changes: Mapping[str, Mapping[str, float | str]]
    firing: str = ""  # without `Registry`, and with `@instance` for an alert of one agent

    @property
    def job(self) -> str:
        """Each case is a cluster of its own, and one Prometheus watches all."""
        return f'job="registry: {self.name}"'

    def labels_of(self, alert: str) -> str:
        name, _, instance = alert.partition("@")
        labels = f'alertname="Registry{name}",{self.job},datacenter="dc1"'
        return f'{labels},instance="{instance}"' if instance else labels


def gone(up: float | str = 0) -> dict[str, float | str]:
    return dict.fromkeys(SERVER, "stale") | {"up": up}


GROWS = "8+1x30"
LEADERLESS: dict[str, float | str] = {
    "consul_server_hasLeader": 0,
    "consul_autopilot_healthy": 0,
    "consul_autopilot_failure_tolerance": 0,
}
DEGRADED = {**LEADERLESS, "consul_server_hasLeader": 1, "consul_members_failed": 1}
RESTARTS = {name: f"{value}x14 stale 0x9" for name, value in SERVER.items() if value in (5, 7)}

CASES = [
    Case("a server differs", {"a": {"consul_state_differing_servers": 1}}, "ServersDiffer"),
    Case("healthy", {}),
    Case("backups stop", {name: {BACKUP: 1} for name in "abc"}, "SelfCheckWarns"),
    Case("DNS fails", {name: {DNS: 3} for name in "abc"}, "SelfCheckFails"),
    Case("a finding with an alert of its own", {name: {DISK: 1} for name in "abc"}),
    Case("only warnings", {name: {PASSING: 0, WARNING: 1} for name in "abc"}),
    Case("maintenance of the only instance", {name: {PASSING: 0} for name in "abc"}),
    Case("one of two fails", {name: {CRITICAL: 1} for name in "abc"}),
    Case(
        "0 of 1 healthy",
        {name: {PASSING: 0, CRITICAL: 1, "consul_catalog_services_down": 1} for name in "abc"},
        "ServiceDown",
    ),
    Case(
        "a hidden service",
        {name: {"consul_catalog_services_down": 1} for name in "abc"},
        "ServiceDown",
    ),
    Case("a held rollout", {name: {"consul_release_held": 1} for name in "abc"}, "RolloutHeld"),
    Case("a short hold", {"a": {"consul_release_held": "0x17 1x9"}}),
    Case(
        "a bad release",
        {"a": {"consul_release_last_taken_back": "0x14 1200x9"}},
        "ReleaseTakenBack",
    ),
    Case("a bad release long ago", {"a": {"consul_release_last_taken_back": 300}}),
    Case(
        "a restart resets the counters, and the server has no leader for a moment",
        {"a": RESTARTS | {"up": "1x14 0 1x9", "consul_server_hasLeader": "1x14 stale 0 1x9"}},
    ),
    Case(
        "handovers of a rolling restart",
        {name: {"consul_raft_state_leader": "5x9 6 6 7x9"} for name in "abc"},
    ),
    Case(
        "short trouble",
        {"w": dict.fromkeys(("consul_client_rpc_failed", "consul_agent_checks_late"), "7x16 99x9")},
    ),
    Case(
        "only Prometheus has lost a server, and a follower has no report",
        {"a": gone(), "b": {"consul_autopilot_failure_tolerance": "NaN"}},
        "AgentDown@a",
    ),
    Case(
        "one server is down",
        {"a": gone(), "b": DEGRADED, "c": DEGRADED},
        "AgentDown@a NoFailureTolerance ServerUnhealthy MembersFailed",
    ),
    Case(
        "one server is cut off",
        {"a": LEADERLESS | {"consul_release_held": 1}, "b": DEGRADED, "c": DEGRADED},
        "NoFailureTolerance ServerUnhealthy",
    ),
    Case(
        "the quorum is lost",
        {"a": gone(), "b": gone(), "c": LEADERLESS, "w": {"consul_client_rpc_failed": GROWS}},
        "NoLeader AgentDown@a AgentDown@b",
    ),
    Case(
        "all servers are down",
        dict.fromkeys("abc", gone()),
        "ServersDown AgentDown@a AgentDown@b AgentDown@c",
    ),
    Case("discovery has removed all servers", dict.fromkeys("abc", gone("stale")), "ServersDown"),
    Case("another prefix", {"w": gone(up=1)}, "MetricsMissing@w"),
    Case(
        "elections",
        {
            "a": dict.fromkeys(
                ("consul_raft_state_leader", "consul_raft_transition_heartbeat_timeout"), GROWS
            )
        },
        "LeaderUnstable",
    ),
    Case("slow apply", {"a": {"consul_raft_last_index": "9000+500x30"}}, "ServerBehind@a"),
    Case(
        "disks",
        {"a": {"consul_host_disk_used_percent": 90}, "b": {"consul_host_disk_inodes_percent": 90}},
        "DiskFilling@a DiskFilling@b",
    ),
    Case("no engine", {"a": {"consul_log_engine_available": 0}}, "EngineUnavailable@a"),
    Case("wrong data", {"a": {"consul_log_engine_serving": 0}}, "EngineServerStopped@a"),
    Case("no standby", {name: {"consul_log_engine_warnings": 1} for name in "ab"}, "EngineUnsafe"),
    Case("a closed port", {"w": {"consul_client_rpc_failed": GROWS}}, "AgentCutOff@w"),
    Case("overload", {"w": {"consul_agent_checks_late": GROWS}}, "ChecksLate@w"),
    Case("few files", {"w": {"process_open_fds": 900}}, "FilesRunningOut@w"),
    Case("a plugin", {"w": {"consul_plugin_errors": GROWS}}, "PluginFailing@w"),
    Case(
        "a certificate",
        {"a": {"consul_agent_tls_cert_expiry": 20 * DAY, "consul_agent_tls_cert_expiring": 1}},
        "CertificateExpiring@a",
    ),
    Case(
        "an expired certificate",
        {"w": {"consul_agent_tls_cert_expiry": "0-60x30", "consul_agent_tls_cert_expiring": 1}},
        "CertificateExpiring@w CertificateLastHours",
    ),
    Case(
        "the authority",
        {
            name: {"consul_agent_tls_ca_expiry": 900, "consul_agent_tls_ca_expiring": 1}
            for name in "ab"
        },
        "AuthorityExpiring CertificateLastHours",
    ),
]


def series_of(case: Case) -> list[dict[str, str]]:
    found = []
    for instance, metrics in HEALTHY.items():
        role = "client" if instance == "w" else "server"
        datacenter = 2 if instance == "z" else 1
        labels = f'{case.job},datacenter="dc{datacenter}",role="{role}",instance="{instance}"'
        for name, before in metrics.items():
            after = case.changes.get(instance, {}).get(name, before)
            if after == "NaN" or not isinstance(after, str):
                after = f"{after} " * END
            metric, _, own = name.partition(" ")
            series = f"{metric}{{{own}{labels}}}"
            found.append({"series": series, "values": f"{before} " * BEGIN + after})
    return found


def promtool_test(name: str, series: list[dict[str, str]], firing: list[str]) -> dict[str, Any]:
    """Return a test that exactly the alerts with these labels fire at the end."""
    expression = 'count by (alertname, job, datacenter, instance) (ALERTS{alertstate="firing"})'
    samples = [{"labels": f"{{{labels}}}", "value": 1} for labels in firing]
    check = {"expr": expression, "eval_time": f"{END}m", "exp_samples": samples}
    return {"name": name, "interval": "1m", "input_series": series, "promql_expr_test": [check]}


def promtool(*words: str | Path) -> None:
    done = subprocess.run([need("promtool"), *words], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_exactly_the_right_alerts_fire(tmp_path: Path) -> None:
    promtool("check", "rules", "--lint-fatal", ALERTS)
    series = [each for case in CASES for each in series_of(case)]
    firing = [case.labels_of(alert) for case in CASES for alert in case.firing.split()]
    tests = [promtool_test("the cases", series, firing)]
    of_consul = [{"series": 'consul_log_engine_serving{job="other"}', "values": f"0x{END}"}]
    tests.append(promtool_test("another job", of_consul, ['alertname="RegistryMetricsMissing"']))
    file = tmp_path / "tests.yml"
    file.write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": tests}))
    promtool("test", "rules", file)


def test_no_alert_about_services_or_clients_pages() -> None:
    paging = " ".join(rule["expr"] for rule in RULES if rule["labels"]["severity"] == "critical")
    assert not re.findall(r"consul_(?:catalog|members|release)_\w+", paging)


def test_each_alert_has_a_case_and_links_to_its_remedy() -> None:
    names = [rule["alert"] for rule in RULES]
    tried = {alert.partition("@")[0] for case in CASES for alert in case.firing.split()}
    assert {f"Registry{name}" for name in tried} == set(names)
    page = (ROOT / "registry/docs/monitoring.md").read_text()
    remedies = dict(re.findall(r"(?m)^### (\w+)\n\n(.*)", page))
    assert list(remedies) == names
    for name, rule in zip(names, RULES, strict=True):
        assert rule["annotations"]["runbook_url"].endswith(f"/monitoring.html#{name.lower()}")
        assert remedies[name].startswith("Critical.") == (rule["labels"]["severity"] == "critical")
