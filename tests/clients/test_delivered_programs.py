"""Real programs under `appconfig exec`: a fatal value goes back in step 1, and a good one passes.

This is a part of the campaign `applications`.
"""

import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from support.access.guarded import ROOT, GuardedThread, guarded_thread
from support.leaks.cluster import new_key, write_keys

pytestmark = [pytest.mark.slow, pytest.mark.campaign]

REGISTRY = sys.executable, "-m", "registry"
MANIFEST = """
rollout: {services: [app-worker], bake: 8s, grace: 20s}
files: [{path: app/prometheus.yml, app: app, format: whole}]
"""

Start = Callable[..., None]


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[GuardedThread]:
    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    with guarded_thread(tmp_path, "server", "-server", "-bootstrap", secrets=secrets) as agent:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.address)
        monkeypatch.setenv("REGISTRY_HTTP_TOKEN", ROOT)
        monkeypatch.setenv("REGISTRY_CACHE_DIR", str(tmp_path / "cache"))
        Path("config/app").mkdir(parents=True)
        Path("config/registry.yaml").write_text(MANIFEST)
        yield agent


@pytest.fixture
def start(agent: GuardedThread) -> Iterator[Start]:
    """Starts a program. All of them write to the file `log`."""

    def start(*words: str) -> None:
        process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        stack.enter_context(process)
        stack.callback(process.terminate)

    with Path("log").open("w") as log, ExitStack() as stack:
        yield start


def run(*words: str, given: str = "") -> tuple[int, str]:
    done = subprocess.run([*REGISTRY, *words], input=given, capture_output=True, text=True)
    return done.returncode, done.stdout + done.stderr


def release(name: str, text: str) -> tuple[int, str]:
    Path("config/app", name).write_text(text)
    return run("release", "apply", "config", "-m", "a change")


def under_exec(instance: int, *words: str) -> tuple[str, ...]:
    own = "-register", f"-instance=app-{instance}", "-health-interval=1s", "-drain=0"
    return *REGISTRY, "appconfig", "exec", "app", *own, *words


def wait_until_both_run(agent: GuardedThread) -> None:
    def status() -> Any:
        return agent.ok("GET /v1/release/status/app")

    def do_both_run() -> bool:
        found = status()
        states = [(it.get("Release"), it.get("State"), it["Health"]) for it in found["Instances"]]
        return states == [(found["Release"], "applied", "passing")] * 2

    wait_until(do_both_run, lambda: f"{status()}\n{Path('log').read_text()[-3000:]}", seconds=90)


def try_both(agent: GuardedThread, name: str, *, fatal: str, good: str) -> None:
    wait_until_both_run(agent)
    status, output = release(name, fatal)
    assert status not in (0, 1), output
    assert "in step 1, 1 instance" in output
    wait_until(lambda: has_no_failure(agent), "the canary's recovery", seconds=90)
    status, output = release(name, good)
    assert status == 0, output
    wait_until_both_run(agent)


def has_no_failure(agent: GuardedThread) -> bool:
    return not agent.ok("GET /v1/health/state/critical")


@pytest.mark.skipif(not shutil.which("prometheus"), reason="needs prometheus")
def test_prometheus_with_its_own_file(agent: GuardedThread, start: Start) -> None:
    release("prometheus.yml", "global: {scrape_interval: 15s}")
    for instance, port in enumerate(free_ports(2)):
        health = f"-port={port}", f"-health=http://127.0.0.1:{port}/-/ready"
        program = "prometheus", f"--web.listen-address=127.0.0.1:{port}"
        paths = f"--config.file={instance}.yml", f"--storage.tsdb.path=tsdb-{instance}"
        file = f"-file=prometheus.yml={instance}.yml"
        start(*under_exec(instance, *health, file, "--", *program, *paths))
    fatal = "global: {scrape_intervall: 5s}"
    try_both(agent, "prometheus.yml", fatal=fatal, good="global: {scrape_interval: 20s}")
    assert "20s" in Path("0.yml").read_text()


TASKS = """
import os, pathlib, time
from celery import Celery

LIMIT = int(os.environ["LIMIT"])
app = Celery(broker="filesystem://")
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}
app.conf.worker_enable_remote_control = False

@app.task
def work():
    pathlib.Path("begun").touch()
    while "Warm shutdown" not in pathlib.Path("log").read_text():
        time.sleep(0.05)
    pathlib.Path("finished").touch()
"""


@pytest.mark.skipif(not find_spec("celery"), reason="the extra `test-all` is not installed")
def test_a_celery_worker_behind_a_script(agent: GuardedThread, start: Start) -> None:
    def start_worker(instance: int) -> None:
        words = "-service=app-worker", "-env=LIMIT", "-grace=60s", "--", "sh", "start.sh"
        start(*under_exec(instance, *words))

    Path("tasks.py").write_text(TASKS)
    Path("queue").mkdir()
    Path("start.sh").write_text(f"{sys.executable} -m celery -A tasks worker -c 1\necho ended")
    release("default.yaml", "limit: 1")
    start_worker(0)
    send = "env", "LIMIT=0", sys.executable, "-c", "import tasks; tasks.work.delay()"
    subprocess.run(send, check=True)
    wait_until(Path("begun").exists, Path("log").read_text, seconds=90)
    assert release("default.yaml", "limit: 2")[0] == 0
    assert Path("finished").exists()
    start_worker(1)
    try_both(agent, "default.yaml", fatal="limit: many", good="limit: 3")


PASSWORDS = "old@Sesame/1", "new@Sesame/2"
URL = "database_url: redis://app:${{db.password|url}}@127.0.0.1:{}/{}"
CLIENT = 'while redis-cli -e --no-auth-warning -u "$DATABASE_URL" ping; do sleep 0.5; done; exit 1'


@pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
def test_a_password_inside_a_url_is_rotated(
    agent: GuardedThread, start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    def set_password(password: str) -> tuple[int, str]:
        return run("release", "set", "app", "-secret", "db.password=-", given=password)

    def set_user(rule: str) -> bool:
        command = "redis-cli", "-e", "-p", str(port), "acl", "setuser", "app", "on", "+@all", rule
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    port, unused = free_ports(2)
    start("redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", "")
    wait_until(lambda: set_user(f">{PASSWORDS[0]}"), "Redis")
    release("default.yaml", URL.format(port, 0))
    shown = set_password(PASSWORDS[0])[1]
    for instance in range(2):
        words = "-service=app-worker", "-expand", "-env=DATABASE_URL", "--", "sh", "-c", CLIENT
        start(*under_exec(instance, *words))
    try_both(agent, "default.yaml", fatal=URL.format(unused, 0), good=URL.format(port, 1))

    assert set_user(f">{PASSWORDS[1]}")
    status, output = set_password(PASSWORDS[1])
    assert status == 0, output
    wait_until_both_run(agent)
    assert set_user(f"<{PASSWORDS[0]}")
    answers = Path("log").read_text().count("PONG")
    wait_until(lambda: Path("log").read_text().count("PONG") > answers + 4, "further answers")
    wait_until_both_run(agent)

    Path("config/app/default.yaml").write_text(URL.format(port, 2))
    plan = run("release", "plan", "config")[1]
    assert f"{port}/2" in plan
    assert "Sesame" not in shown + output + plan + Path("log").read_text() + caplog.text
