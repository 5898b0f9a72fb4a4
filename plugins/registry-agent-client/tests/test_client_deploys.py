"""Real servers that start and stop, and a client that starts while the servers are away."""

import os
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import dns.message
import dns.query
import httpx
import pytest
from registry_agent_client import SyncRegistry, connection, discovery, services

from registry.client import Client
from registry.testing.agent_cluster import AgentCluster
from registry.testing.ports import free_ports
from registry.testing.process import wait_until

pytestmark = pytest.mark.slow

PACKAGE = Path(__file__).resolve().parents[1]

HOOKS = """
from registry_agent_client import SyncRegistry

def when_ready(server):
    SyncRegistry().register(SERVICE)
"""
ASGI = """
import asyncio, contextlib
from fastapi import FastAPI
from registry_agent_client import Lifespan

web = Lifespan(SERVICE)

@contextlib.asynccontextmanager
async def slow_start(app):
    async with web(app):
        await asyncio.sleep(0.3)
        yield

app = FastAPI(lifespan=slow_start)
app.get("/")(lambda: "hello")
"""
WSGI = """
import atexit, contextlib
from wsgiref.simple_server import demo_app as app, make_server
from registry_agent_client import SyncRegistry

atexit.register((stack := contextlib.ExitStack()).close)
stack.enter_context(stack.enter_context(SyncRegistry()).service(SERVICE, wait_for_port=True))
if __name__ == "__main__":
    make_server("127.0.0.1", PORT, app).serve_forever()
"""
WORKER = """
import threading
from registry_agent_client import SyncRegistry

with SyncRegistry() as registry, registry.service("NAME", ttl="1h", drain="DRAIN"):
    threading.Event().wait()
"""

UVICORN = "uvicorn asgi:app --port=PORT --log-level=warning --timeout-worker-healthcheck=600"
GUNICORN = "gunicorn --bind=127.0.0.1:PORT --timeout=0 --graceful-timeout=600"
PYTHON = shlex.quote(sys.executable)
SIDECAR = "registry appconfig exec NAME -register -port=PORT -health-interval=1s -drain=DRAIN"


@pytest.fixture(autouse=True)
def _environment(
    _own_environment: None, agent: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.settings.address)
    monkeypatch.setenv("PYTHONPATH", str(PACKAGE), prepend=os.pathsep)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)


@contextmanager
def serving(command: str, name: str, drain: str) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
    """Run a server in a process group of its own, and yield it with its port."""

    def filled(text: str) -> str:
        text = text.replace("SERVICE", '"NAME", port=PORT, ttl="1h", drain="DRAIN"')
        return text.replace("NAME", name).replace("PORT", str(port)).replace("DRAIN", drain)

    (port,) = free_ports(1)
    (folder := Path(str(port))).mkdir()
    for module, text in {"asgi": ASGI, "wsgi": WSGI, "hooks": HOOKS, "worker": WORKER}.items():
        (folder / f"{module}.py").write_text(filled(text))
    words = [sys.executable, "-m", *shlex.split(filled(command))]
    with subprocess.Popen(words, cwd=folder, stdin=subprocess.DEVNULL, process_group=0) as server:
        try:
            yield server, port
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


def answers(port: int) -> bool:
    with suppress(httpx.TransportError), httpx.Client(trust_env=False, verify=False) as http:
        return http.get(f"http://127.0.0.1:{port}", timeout=60).is_success
    return False


def wait_for_ports(agent: Client, name: str, *ports: int) -> None:
    def listed() -> tuple[int, ...]:
        rows = agent.get(f"/v1/health/service/{name}", {"passing": True}).json()
        return tuple(row["Service"]["Port"] for row in rows)

    wait_until(lambda: listed() == ports, f"the passing ports {ports}", seconds=90)


def test_a_rolling_deploy_fails_no_request(name: str) -> None:
    def load() -> None:
        while not ended.wait(0.005):
            port = registry.discover(name).pick().port
            (served if answers(port) else failed).append(port)

    def start() -> tuple[subprocess.Popen[bytes], int]:
        return stack.enter_context(serving(UVICORN, name, "6s"))

    served = []
    failed = []
    ended = threading.Event()
    with ExitStack() as stack, SyncRegistry() as registry, ThreadPoolExecutor() as threads:
        old, _ = start()
        registry.discover(name).pick(wait="90s")
        clients = [threads.submit(load) for _ in range(2)]
        try:
            for number in (signal.SIGTERM, signal.SIGINT):
                new, port = start()
                wait_until(lambda port=port: port in served, "the new instance", seconds=90)
                old.send_signal(number)
                assert old.wait(90) in (0, -number)
                old = new
        finally:
            ended.set()
    assert ([each.exception() for each in clients], failed) == ([None, None], [])


@pytest.mark.parametrize(
    "command",
    [
        pytest.param(UVICORN, id="uvicorn"),
        pytest.param(f"{UVICORN} --workers=2", id="workers"),
        pytest.param(f"{GUNICORN} -k uvicorn.workers.UvicornWorker asgi:app", id="gunicorn-asgi"),
        pytest.param(f"{GUNICORN} wsgi:app", id="gunicorn-wsgi"),
        pytest.param(f"{GUNICORN} --preload -c hooks.py wsgiref.simple_server:demo_app", id="hook"),
        pytest.param("wsgi", id="no-handler"),
        pytest.param(f"{SIDECAR} -- {PYTHON} -m http.server -b 127.0.0.1 PORT", id="sidecar"),
    ],
)
def test_an_instance_leaves_before_its_port_closes(agent: Client, name: str, command: str) -> None:
    agent.put(
        "/v1/release/apply",
        json_body={"Repository": name, "Files": {f"{name}/default.yaml": "a: 1"}},
    )
    with serving(command, name, "1h") as (server, port):
        wait_for_ports(agent, name, port)
        assert answers(port)
        server.terminate()
        wait_for_ports(agent, name)
        wait_until(lambda: answers(port), "an answer")  # a worker that was starting ends at once
        if command == UVICORN:
            server.send_signal(signal.SIGINT)  # it ends the wait
            server.wait(90)


def test_an_instance_that_is_stopped_while_it_registers_leaves(agent: Client, name: str) -> None:
    program = f"""
import asyncio, os, signal, time
from registry_agent_client import SyncRegistry, services

async def answer_late(self, status, register=services.Registration._register):
    await register(self, status)
    os.kill(os.getpid(), signal.SIGTERM)
    await asyncio.sleep(0.3)

services.Registration._register = answer_late
SyncRegistry("{agent.settings.address}").register("{name}", id="{name}", drain="1h")
time.sleep(60)
"""
    assert subprocess.run([sys.executable, "-c", program]).returncode == -signal.SIGTERM
    assert name not in agent.get("/v1/agent/services").json()


def test_an_instance_without_a_port_leaves_and_ends_at_once(agent: Client, name: str) -> None:
    with serving("worker", name, "1h") as (worker, _):
        wait_for_ports(agent, name, 0)
        worker.terminate()
        assert worker.wait(90) == -signal.SIGTERM
        assert name not in {it["Service"] for it in agent.get("/v1/agent/services").json().values()}


def test_a_server_stops_without_its_agent(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", f"127.0.0.1:{free_ports(1)[0]}")
    with serving("wsgi", name, "0s") as (server, port):
        wait_until(lambda: answers(port), "the server", seconds=90)
        server.terminate()
        assert server.wait(90) == -signal.SIGTERM


def test_a_sidecar_leaves_its_successor_registered(agent: Client, name: str) -> None:
    agent.put(
        "/v1/release/apply",
        json_body={"Repository": name, "Files": {f"{name}/default.yaml": "a: 1"}},
    )
    command = f"{SIDECAR} -instance=NAME -- {PYTHON} -m http.server -b 127.0.0.1 PORT"
    with serving(command, name, "0s") as (old, old_port):
        wait_for_ports(agent, name, old_port)
        with SyncRegistry() as registry, registry.service(name, id=name, ttl="1h"):
            old.terminate()
            assert old.wait(90) == 128 + signal.SIGTERM
            assert name in agent.get("/v1/agent/services").json()


def test_a_client_starts_while_the_servers_are_away(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_in_dns() -> bool:
        question = dns.message.make_query("db.service.consul", "A")
        return bool(dns.query.tcp(question, own.address, 60, own.ports["dns"]).answer)

    def check() -> bool:
        beats.append(True)
        return True

    beats: list[bool] = []
    monkeypatch.setattr(connection, "WAIT_S", 0.5)
    monkeypatch.setattr(discovery, "WAIT_S", 0.5)
    monkeypatch.setattr(services, "WRITE_S_MIN", 1)
    patient = {"performance": {"rpc_hold_timeout": "10m"}}  # no step may wait for a server
    with AgentCluster(tmp_path, servers=1, clients=1, config=patient) as cluster:
        server, own = cluster.agents
        db = {"Name": "db", "Port": 5432, "Tags": ["primary"]}
        server.client.put("/v1/agent/service/register", json_body=db)
        server.client.put("/v1/release/apply", json_body={"Files": {"web/default.yaml": "a: 1"}})
        wait_until(is_in_dns, "the database in DNS")
        with SyncRegistry(own.http_address) as former:
            former.config("web", instance="web-1", on_disk=False)
        server.kill()
        with (
            SyncRegistry(own.http_address) as registry,
            registry.service("web", id="web-1", ttl="3s", check=check),
        ):
            found = registry.discover("db", tag="primary")
            settings = registry.config("web")
            assert (found.pick().port, settings.value) == (5432, {"a": 1})
            wait_until(lambda: len(beats) > 3, "more heartbeats than fit in a TTL", seconds=90)
            wait_until(lambda: found.error and settings.error, "news of the outage", seconds=90)
            server.start()
            wait_until(lambda: not (found.error or settings.error), "its end", seconds=90)
