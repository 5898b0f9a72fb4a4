"""An agent works without any of its features, and a disabled feature is really off."""

import asyncio
from pathlib import Path

import dns.asyncquery
import dns.message
import pytest

from registry.agent.process.banner import start_banner
from registry.app.validation import validate_paths
from registry.builtins import FEATURES
from registry.config.loader import load_config
from registry.config.reload_plan import plan_reload
from registry.config.validation_report import KeyStatus
from registry.errors import ConfigError
from registry.testing.in_process import agent_in_process
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES
from support.timing.waiting import until

ACL = {"enabled": True, "tokens": {"master": "root", "default": "root"}}


@pytest.mark.parametrize(
    "disabled", [pytest.param(FEATURES, id="all"), *([name] for name in FEATURES)], ids="".join
)
async def test_keys_and_services_need_no_feature(disabled: list[str]) -> None:
    async with agent_in_process(config={"plugins": {"disable": disabled}}) as agent:
        http = agent.http
        assert (await http.put("/v1/kv/a", content=b"1")).json() is True
        assert (await http.get("/v1/kv/a?raw")).content == b"1"

        async def is_healthy() -> bool:
            found = (await http.get("/v1/health/service/web?passing")).json()
            return [each["Service"]["Port"] for each in found] == [80]

        await http.put("/v1/agent/service/register", json={"Name": "web", "Port": 80})
        await until(is_healthy)
        loaded = {each["Name"]: each["Errors"] for each in agent.plugins.report()}
        assert {name: loaded[name] for name in FEATURES if name in loaded} == {
            name: [] for name in FEATURES if name not in disabled
        }


@pytest.mark.parametrize("is_on", [True, False])
async def test_dns_listens_only_if_it_is_enabled(is_on: bool) -> None:
    ports = dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))
    config = {"ports": ports, "plugins": {"disable": [] if is_on else ["dns"]}}
    async with agent_in_process(config=config) as agent:
        question = dns.message.make_query("consul.", "SOA")
        asking = dns.asyncquery.tcp(question, "127.0.0.1", port=ports["dns"])
        if is_on:
            assert (await asking).answer
        else:
            with pytest.raises(ConnectionRefusedError):
                await asking
        shown = (await agent.http.get("/v1/agent/self")).json()["DebugConfig"]
        assert shown["DNSPort"] == (ports["dns"] if is_on else -1)
        assert ("DNS" in start_banner(agent.node.config, "id")) == is_on


@pytest.mark.parametrize("is_on", [True, False])
async def test_remote_exec_waits_for_jobs_only_if_it_is_enabled(is_on: bool) -> None:
    config = {"disable_remote_exec": False, "plugins": {"disable": [] if is_on else ["exec"]}}
    async with agent_in_process(config=config):
        running = {task.get_name() for task in asyncio.all_tasks()}
        assert ("features.exec.jobs.run_jobs" in running) == is_on


@pytest.mark.parametrize(("disabled", "other"), [("jwt", "kubernetes"), ("kubernetes", "jwt")])
async def test_a_disabled_login_type_is_unknown(disabled: str, other: str) -> None:
    async with agent_in_process(config={"acl": ACL, "plugins": {"disable": [disabled]}}) as agent:
        method = {"Name": "ci", "Type": disabled}
        response = await agent.http.put("/v1/acl/auth-method", json=method)
    known = response.text.partition("Type should be one of: ")[2].strip("[]").split()
    assert other in known
    assert disabled not in known


async def test_an_agent_does_not_start_without_its_audit_log(tmp_path: Path) -> None:
    audit = {"enabled": True, "sink": {"main": {"path": str(tmp_path / "audit.json")}}}
    with pytest.raises(ConfigError, match=r'conflicts with "audit" in plugins\.disable'):
        async with agent_in_process(config={"audit": audit, "plugins": {"disable": ["audit"]}}):
            pass


@pytest.mark.parametrize(
    ("feature", "key", "value"),
    [
        ("console", "ui_config.dir", 'ui_config { dir = "/srv/ui" }'),
        ("dns", "ports.dns", "ports { dns = 8600 }"),
        ("dns", "addresses.dns", 'addresses { dns = "127.0.0.1" }'),
        ("dns", "recursors", 'recursors = ["192.0.2.1"]'),
        ("exec", "disable_remote_exec", "disable_remote_exec = false"),
    ],
)
def test_a_key_that_asks_for_a_disabled_feature_is_reported(
    feature: str, key: str, value: str
) -> None:
    disable = f'-hcl=plugins {{ disable = ["{feature}"] }}'
    (warning,) = load_config(["-dev", disable, f"-hcl={value}"]).warnings
    assert warning.endswith(f'without effect: {key}: plugins.disable has "{feature}"')
    assert not load_config(["-dev", disable]).warnings
    assert not load_config(["-dev", f"-hcl={value}"]).warnings


def test_asking_for_the_ui_without_the_console_is_reported() -> None:
    disable = '-hcl=plugins { disable = ["console"] }'
    loaded = load_config(["-ui", "-data-dir=/srv/data", "-bind=127.0.0.1", disable])
    (warning,) = loaded.warnings
    assert warning.endswith('without effect: ui_config.enabled: plugins.disable has "console"')


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("dsn", "'dsn'; did you mean dns?"),
        ("DNS", "'DNS'; did you mean dns?"),
        ("builtin", "cannot be disabled"),
        ("uninstalled", "available: acl, "),
    ],
)
def test_a_name_that_disables_nothing_is_a_warning(tmp_path: Path, name: str, text: str) -> None:
    path = tmp_path / "a.hcl"
    path.write_text(f'plugins {{ disable = ["mesh", "{name}"] }}')
    findings, errors = validate_paths([path])
    (found,) = [each for each in findings if each.verdict is KeyStatus.WARNING]
    assert (found.subject, found.place, errors.found) == ("plugins.disable", f"{path}:1", [])
    assert text in found.reason


async def test_the_api_says_what_is_disabled() -> None:
    async with agent_in_process(config={"plugins": {"disable": ["dns", "queries"]}}) as agent:
        response = await agent.http.get("/v1/query")
        listed = (await agent.http.get("/v1/agent/plugins?disabled")).json()
        usual = (await agent.http.get("/v1/agent/plugins")).json()
    assert response.status_code == 404
    assert response.text.endswith("plugins.disable turns off these features: dns, queries")
    assert response.headers["X-Registry-Error"] == "feature-off"
    assert [each["Name"] for each in listed if each["Disabled"]] == ["dns", "queries"]
    assert not any(each["Disabled"] for each in usual)


@pytest.mark.parametrize("feature", FEATURES)
def test_a_reload_reports_only_the_key_that_was_edited(feature: str) -> None:
    on = load_config(["-dev"])
    off = load_config(["-dev", f'-hcl=plugins {{ disable = ["{feature}"] }}'])
    for report in plan_reload(on, off), plan_reload(off, on):
        assert [item.name for item in report.items] == ["plugins.disable"]
