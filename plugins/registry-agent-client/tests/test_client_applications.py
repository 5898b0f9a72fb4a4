"""The examples of the README as their readers run them, and an application in a failing cluster."""

import ast
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx
import pytest
from pydantic_settings import BaseSettings
from registry_agent_client import Registry, SyncRegistry

from registry.client import ApiError, Client, Settings
from registry.testing.agent_cluster import AgentCluster
from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from support.access.guarded import ROOT, guarded_thread
from support.timing.waiting import until

PACKAGE = Path(__file__).resolve().parents[1]
README = (PACKAGE / "README.md").read_text()
FILES = dict(re.findall(r"(?ms)^```python\n# (\S+\.py)\n(.*?)^```", README))


@pytest.fixture
def examples(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    monkeypatch.setenv("PYTHONPATH", str(PACKAGE), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture
def master(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client with the master token. The environment has a token with the README's rules."""
    with guarded_thread(tmp_path, "test-node", "-dev") as agent:
        (rules,) = re.findall(r"(?ms)^```hcl\n(.*?)^```", README)
        monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.address)
        monkeypatch.setenv("REGISTRY_HTTP_TOKEN", agent.issue(rules).secret)
        yield Client(Settings(address=agent.address, token=ROOT))


def release(agent: Client, text: str, profile: str = "default") -> None:
    body = {"Files": {"web/default.yaml": "workers: 4", f"web/{profile}.yaml": text}, "Now": True}
    agent.put("/v1/release/apply", json_body=body)


def test_the_service_of_the_readme_is_short() -> None:
    lines = [line for line in FILES["app.py"].splitlines() if line]
    assert len(lines) <= 13
    assert len([line for line in lines if re.search(r"web|registry", line)]) <= 6


@pytest.mark.essential
@pytest.mark.slow
def test_a_fastapi_service_registers_discovers_follows_and_locks(
    examples: Path, master: Client
) -> None:
    def run(command: str) -> None:
        line = re.sub("^registry", f"{shlex.quote(sys.executable)} -m registry", command)
        subprocess.run(line, shell=True, check=True, env=os.environ | {"REGISTRY_HTTP_TOKEN": ROOT})

    def answer() -> Any:
        assert service.poll() is None
        with suppress(httpx.ConnectError):
            return httpx.get(f"http://127.0.0.1:{port}", timeout=60, trust_env=False).json()

    def instances() -> list[int]:
        rows = master.get("/v1/health/service/web", {"passing": True}).json()
        return [row["Service"]["Port"] for row in rows]

    *preparation, change, _ = re.findall(r"(?m)^    ((?:registry|mkdir) .*)", README)
    for command in preparation:
        run(command)
    (port,) = free_ports(1)
    (examples / "app.py").write_text(FILES["app.py"].replace("8000", str(port)))
    uvicorn = [sys.executable, "-m", "uvicorn", "app:app", f"--port={port}"]
    with subprocess.Popen(uvicorn) as service:
        try:
            wait_until(answer, "the service", seconds=90)
            first = answer()
            assert (first["greeting"], first["db"]) == ("hello", 5432)
            wait_until(lambda: instances() == [port], "the registration")
            checks = master.get("/v1/agent/checks").json().values()
            assert {each["Type"] for each in checks} == {"ttl", "http"}
            run(change)
            wait_until(lambda: answer()["greeting"] == "hi", "the change")
            assert answer()["visit"] > first["visit"]
            service.send_signal(signal.SIGINT)
            assert service.wait(60) == 0
        finally:
            service.kill()
    assert list(master.get("/v1/agent/services").json()) == ["db"]


@pytest.mark.slow
def test_the_test_of_the_readme_passes(examples: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTEST_DEBUG_TEMPROOT", str(examples))  # else it deletes old runs' files
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("CONSUL_HTTP_ADDR", "production.invalid:8500")
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    done = subprocess.run([sys.executable, "-m", "pytest"], capture_output=True, text=True)
    assert "1 passed" in done.stdout, done.stdout + done.stderr


def test_a_weak_token_deregisters_and_a_revoked_one_shows(tmp_path: Path) -> None:
    with guarded_thread(tmp_path, "test-node", "-dev") as agent:
        master = Client(Settings(address=agent.address, token=ROOT))
        token = agent.issue('service "web" { policy = "write" }')
        with SyncRegistry(agent.address, token=token.secret) as registry:
            for loses_its_check in (False, True):
                with registry.service("web", id="web", ttl="1h"):
                    if loses_its_check:
                        master.put("/v1/agent/check/deregister/service:web")
                assert master.get("/v1/agent/services").json() == {}
            found = registry.discover("web")
            found.instances()
            master.delete(f"/v1/acl/token/{token.accessor}")
            wait_until(lambda: "403" in found.error, "the refusal", seconds=90)


def test_a_rotated_token_file_is_followed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with guarded_thread(tmp_path, "test-node", "-dev") as agent:
        master = Client(Settings(address=agent.address, token=ROOT))
        rules = 'service "web" { policy = "write" } node_prefix "" { policy = "read" }'
        old = agent.issue(rules)
        new = agent.issue(rules)
        (file := tmp_path / "token").write_text(old.secret)
        monkeypatch.setenv("REGISTRY_HTTP_TOKEN_FILE", str(file))
        health = Mock(return_value=True)
        with (
            SyncRegistry(agent.address) as registry,
            registry.service("web", ttl="3s", check=health),
        ):
            found = registry.discover("web")
            wait_until(found.instances, "the instance")
            file.write_text(new.secret)
            master.delete(f"/v1/acl/token/{old.accessor}")
            health.return_value = False
            wait_until(lambda: not found.instances(), "the failed check")
            health.return_value = True
            wait_until(found.instances, "the recovery")
            assert found.error == ""


async def test_the_program_of_the_readme(agent: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    class Database(BaseSettings, extra="ignore"):
        user: str
        password: str

    async def write_report(settings: Database, url: str, fence: int) -> None:
        assert (settings.user, settings.password) == ("web", "from the environment")
        assert url == "http://127.0.0.1:5432"
        assert agent.get("/v1/kv/nightly/.lock").json()[0]["ModifyIndex"] == fence
        assert agent.get("/v1/agent/health/service/name/web").json()[0]["Service"]["Port"] == 8000

    release(agent, "user: web", "prod")
    agent.put("/v1/agent/service/register", json_body={"Name": "db", "Port": 5432})
    await until(lambda: agent.get("/v1/catalog/service/db").json())
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.settings.address)
    monkeypatch.setenv("PASSWORD", "from the environment")
    (text,) = re.findall(r"(?ms)^```python\n(async with Registry.*?)^```", README)
    program = compile(text, "README.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    await eval(program, {"Registry": Registry, "Settings": Database, "write_report": write_report})


async def test_the_example_of_keys(agent: Client) -> None:
    class Printed(Exception):
        """Ends the example's endless watch."""

    def stop(entry: object) -> None:
        raise Printed(entry)

    (text,) = re.findall(r"(?ms)^```python\n(await registry.kv.*?)^```", README)
    program = compile(text, "README.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    async with Registry(agent.settings.address) as registry:
        with pytest.raises(Printed, match="None"):  # the example has deleted the key
            await eval(program, {"registry": registry, "print": stop})


@pytest.mark.slow
def test_an_application_survives_the_leader_and_its_agent(tmp_path: Path) -> None:
    def has_changed_to(step: str) -> bool:
        with suppress(ApiError):  # a write during the election has an unknown outcome
            release(own.client, f"step: {step}")
        return settings.value == {"step": step}

    def passing_checks() -> list[str]:
        checks = own.client.get("/v1/agent/checks").json().values()
        return [each["ServiceID"] for each in checks if each["Status"] == "passing"]

    with AgentCluster(tmp_path, clients=1) as cluster:
        (own,) = cluster.clients
        with (
            SyncRegistry(own.http_address) as registry,
            registry.service("web", id="web-1", ttl="1s"),
            registry.lock("job", ttl="60s") as lock,
        ):
            release(own.client, "step: start")
            settings = registry.config("web")
            assert registry.discover("db").instances() == ()

            cluster.leader().kill()
            wait_until(lambda: has_changed_to("new leader"), "a change after the election")

            own.kill()
            for file in ("registrations", "registrations.crc"):
                (own.data_dir / file).unlink()
            own.start()
            wait_until(lambda: passing_checks() == ["web-1"], "the new registration")
            wait_until(lambda: has_changed_to("new agent"), "a change after the restart")
            with registry.service("db", port=5432):
                assert registry.discover("db").pick(wait="60s").port == 5432
            assert registry.kv.get("job/.lock").modify_index == lock.fence
            lock.check()
