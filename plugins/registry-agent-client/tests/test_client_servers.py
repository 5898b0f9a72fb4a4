"""The files of the manual's page "Python applications", under real servers and under pytest."""

import os
import re
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import httpx
import psutil
import pytest

from registry.client import Client
from registry.testing.agent_thread import agent_thread
from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from support.runs.campaign import IS_CAMPAIGN
from tools.docs.manual import DOCS

pytestmark = pytest.mark.slow

PAGE = (DOCS / "python.md").read_text()
FILES = dict(re.findall(r"(?ms)^```\w+\n# (\S+)\n(.*?)^```", PAGE))
(EARLY_PATCH,) = re.findall(r"(?ms)^(from gevent .*?)^```", PAGE)
(UVICORN,) = re.findall(r"`(uvicorn .*?)`", PAGE)
UNDER_EXEC = re.findall(r"(?ms)^```sh\n(registry appconfig exec .*?)\n```", PAGE)
(WITHOUT_AGENT,) = re.findall(r"(?ms)^```sh\n(echo .*?)^```", PAGE)

#: The agent's advertised address. The servers listen on it in place of all interfaces.
HOST = "127.0.0.2" if sys.platform == "linux" else "127.0.0.1"

#: The programs of this folder run the application. Set it to try another Python's environment.
PROGRAMS = os.environ.get("REGISTRY_TEST_APPLICATION_BIN") or str(Path(sys.executable).parent)

CELERY_CONFIG = """
broker_url = "filesystem://"
broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}
worker_enable_remote_control = False
worker_proc_alive_timeout = 90
"""

#: Wraps a view or a task, so that each worker leaves its last greeting in a file named by its pid.
WITNESS = """
import os, pathlib, time

def noted(greeting):
    pathlib.Path("seen", str(os.getpid())).write_text(greeting)
    time.sleep(0.02)  # another worker gets the next request
    return greeting
"""


@pytest.fixture
def agent() -> Iterator[Client]:
    with agent_thread(config={"advertise_addr": HOST}) as agent:
        yield agent.client


@pytest.fixture
def port() -> int:
    return free_ports(1)[0]


@pytest.fixture(autouse=True)
def _project(
    _own_environment: None,
    agent: Client,
    port: int,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if not find_spec("django"):
        pytest.skip("the extra `test-all` is not installed")
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.settings.address)
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).resolve().parents[1]))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("PATH", PROGRAMS, prepend=os.pathsep)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PYTEST_DEBUG_TEMPROOT", str(tmp_path))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("CELERY_CONFIG_MODULE", "celeryconfig")
    monkeypatch.chdir(tmp_path)
    run("django-admin startproject mysite .")
    Path("shop").mkdir()
    for each in Path("mysite").glob("*.py"):
        Path("shop", each.name).write_text(each.read_text().replace("mysite", "shop"))
    for folder in ("config/shop", "config/web", "seen", "queue"):
        Path(folder).mkdir(parents=True)
    for name, text in (FILES | {"celeryconfig.py": CELERY_CONFIG}).items():
        text = text.replace(":8000", f"{HOST}:8000").replace("8000", str(port))
        text, views = re.subn(r"(?m)^( +return .*?)([\w.]+\.greeting)", r"\1noted(\2)", text)
        with Path(name).open("a") as file:
            file.write(WITNESS + text if views else text)
    if not IS_CAMPAIGN:
        with Path("registry_setup.py").open("a") as file:
            file.write("from registry_agent_client import services\nservices.HEALTH_INTERVAL_S = 1")
    Path("patched.py").write_text(EARLY_PATCH + Path("gunicorn.conf.py").read_text())
    release(agent, FILES["config/web/default.yaml"])


def run(command: str, *, fails: bool = False) -> str:
    done = subprocess.run(command.split(), capture_output=True, text=True, timeout=200)
    assert bool(done.returncode) == fails, done.stdout + done.stderr
    return done.stdout + done.stderr


def release(agent: Client, text: str, bake: str = "1h", **terms: str) -> None:
    files = {"web/default.yaml": text, "registry.yaml": FILES["config/registry.yaml"]}
    terms = {"Bake": bake, **terms}
    agent.put("/v1/release/apply", json_body={"Files": files, "Rollout": terms})


@contextmanager
def serving(command: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command.split(), stdin=subprocess.DEVNULL, process_group=0) as server:
        try:
            yield server
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


def send_requests(port: int) -> None:
    def get(_: int) -> None:
        with suppress(httpx.TransportError):
            url = f"http://{HOST}:{port}"
            headers = {"Host": "www.example.com"}
            httpx.get(
                url, headers=headers, timeout=60, trust_env=False, verify=False
            ).raise_for_status()

    with ThreadPoolExecutor() as threads:
        list(threads.map(get, range(4)))


def send_tasks(_port: int) -> None:
    program = "from tasks import greet\nfor _ in range(6): greet.delay()"
    subprocess.run(["python", "-c", program], check=True, timeout=200)


def workers_with(greeting: str, send: Callable[[], None]) -> list[int]:
    """Send work until both workers have answered with `greeting`, and return their pids."""

    def found() -> list[int]:
        files = [each for each in Path("seen").iterdir() if each.read_text() == greeting]
        return [int(each.name) for each in files]

    def have_answered() -> bool:
        send()
        pids.update(found())
        return len(pids) >= 2

    pids: set[int] = set()
    for file in Path("seen").iterdir():
        file.unlink()
    wait_until(have_answered, f"{greeting} from both workers", seconds=90)
    return sorted(pids)


COMMANDS = [
    *(
        f"gunicorn {module}{worker}{preload}"
        for module in ("flask_app", "mysite.wsgi")
        for worker in ("", " --threads 4", " -k gevent -c patched.py")
        for preload in ("", " --preload")
    ),
    # The client also works if gevent patches only the workers.
    "gunicorn mysite.wsgi -k gevent",
    "gunicorn flask_app -k gevent --preload",
    "uwsgi uwsgi.ini",
    "uwsgi uwsgi.ini --threads 2",
    UVICORN.replace("0.0.0.0", HOST) + " --timeout-worker-healthcheck 90",
    "celery -A tasks worker --concurrency 2",
]
#: These run in CI too.
ONCE_BROKEN = ["gunicorn flask_app --preload", "gunicorn mysite.wsgi -k gevent", "uwsgi uwsgi.ini"]


@pytest.mark.parametrize("command", COMMANDS if IS_CAMPAIGN else ONCE_BROKEN)
def test_the_life_of_an_instance(agent: Client, port: int, command: str) -> None:
    def registrations() -> list[int]:
        rows = agent.get(f"/v1/health/service/{service}", {"passing": True}).json()
        return [row["Service"]["CreateIndex"] for row in rows]

    def has_reported() -> bool:
        assert server.poll() is None
        instances = agent.get("/v1/release/status/web").json()["Instances"]
        return [each.get("Release") for each in instances] == [1]

    def state_of(number: int) -> str:
        return agent.get(f"/v1/release/state/{number}").json()["Applications"][0]["State"]

    def reason() -> str:
        return agent.get("/v1/release/rollout/web").json()["Reason"]

    def check_indexes() -> list[int]:
        return [each["ModifyIndex"] for each in agent.get(f"/v1/health/checks/{service}").json()]

    is_celery = command.startswith("celery")
    service = "web-worker" if is_celery else "web"
    send = partial(send_tasks if is_celery else send_requests, port)
    if "mysite" in command:
        run("python manage.py migrate")
    with serving(command.replace("8000", str(port))) as server:
        wait_until(lambda: has_reported() and registrations(), "the instance", seconds=90)
        workers_with("hello", send)
        registered = registrations()
        checked = check_indexes()

        release(agent, "greeting: hi")  # it stays a canary, which only the instance's workers get
        workers_with("hi", send)
        release(agent, "greeting: hey", bake="1s")
        wait_until(lambda: state_of(3) == "promoted", "the end of the rollout", seconds=90)
        assert reason().startswith("1 instance reported it as applied and passed")

        release(agent, "greting: misspelt")
        wait_until(lambda: state_of(4) == "failed", "the release to be taken back", seconds=90)
        recycled, _ = workers_with("hey", send)

        os.kill(recycled, signal.SIGHUP if command.startswith("uwsgi") else signal.SIGTERM)
        wait_until(lambda: not psutil.pid_exists(recycled), "the worker's end", seconds=90)
        workers_with("hey", send)
        assert registrations() == registered
        if IS_CAMPAIGN:  # on a shared machine, a heartbeat may be late
            assert check_indexes() == checked, "a check has changed its status"

        if IS_CAMPAIGN or command == ONCE_BROKEN[1]:
            release(
                agent, "greeting: hey\nper_page: 0", bake="1s" if IS_CAMPAIGN else "1h", Grace="1s"
            )
            wait_until(lambda: state_of(5) != "running", "the verdict", seconds=90)
            assert reason().startswith("in step 1, 1 instance failed a check")
            wait_until(lambda: registrations() == registered, "the recovery", seconds=90)

        server.terminate()
        server.wait(90)
        assert agent.get("/v1/agent/services").json() == {}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("server", ["uvicorn", "gunicorn"] if IS_CAMPAIGN else ["uvicorn"])
def test_programs_that_read_their_settings_at_import(agent: Client, server: str) -> None:
    def listed() -> list[str]:
        rows = agent.get("/v1/health/service/shop", {"passing": True}).json()
        return [f"http://{HOST}:{row['Service']['Port']}" for row in rows]

    def call() -> None:
        with httpx.Client(headers={"Host": "localhost"}, timeout=60, trust_env=False) as http:
            while not ended.wait(0.05):
                calls.append(urls := listed())
                assert urls, "no instance is listed"
                for url in urls:
                    answers[url] = http.get(url).raise_for_status().json()["currency"]

    def wait_for(condition: Callable[[], object], what: str) -> None:
        wait_until(lambda: (caller.done() and caller.result()) or condition(), what, seconds=120)

    def wait_for_both(currency: str) -> None:
        wait_for(lambda: list(answers.values()) == [currency] * 2 and len(listed()) == 2, currency)

    def apply(text: str, grace: str = "90s") -> dict[str, str]:
        def has_ended() -> bool:
            rollout.update(agent.get("/v1/release/rollout/shop").json())
            return rollout["State"] != "running"

        rollout: dict[str, str] = {}
        terms = {"Bake": "1s", "Grace": grace} | ({} if IS_CAMPAIGN else {"Steps": ["all"]})
        body = {"Repository": "shop", "Files": {"shop/default.yaml": text}}
        agent.put("/v1/release/apply", json_body=body | {"Rollout": terms})
        wait_until(has_ended, "the end of the rollout", seconds=200)
        return rollout

    def start(port: int) -> None:
        (command,) = (each for each in UNDER_EXEC if server in each)
        command = command.replace("\\\n", "").replace("8000", str(port)).replace("0.0.0.0", HOST)
        if not IS_CAMPAIGN:
            command = command.replace("-register", "-register -settle=0 -health-interval=1s")
        # The servers listen only on HOST here, which Django must therefore allow.
        process = subprocess.Popen(
            shlex.split(command.replace("localhost", HOST)), stdin=subprocess.DEVNULL
        )
        stack.enter_context(process)
        stack.callback(process.terminate)

    with Path("shop/settings.py").open("a") as file:
        file.write(f"ALLOWED_HOSTS.append({HOST!r})")
    Path("gunicorn.conf.py").unlink()  # it registers with the client
    first = FILES["config/shop/default.yaml"]
    good = [f"C{number}" for number in range(10 if IS_CAMPAIGN else 1)]
    answers: dict[str, str] = {}
    calls: list[list[str]] = []
    ended = threading.Event()
    apply(first)
    with ExitStack() as stack:
        for port in free_ports(2):
            start(port)
        wait_until(lambda: len(listed()) == 2, "both instances", seconds=90)
        caller = stack.enter_context(ThreadPoolExecutor()).submit(call)
        stack.callback(ended.set)
        for currency in good:
            assert apply(first.replace("EUR", currency))["State"] == "promoted"
            wait_for_both(currency)
        if IS_CAMPAIGN:
            agent.put("/v1/release/apply", json_body={"Rollback": {"Application": "shop"}})
            wait_for_both(good[-2])
            apply(first.replace("EUR", good[-2]))
            agent.put("/v1/release/apply", json_body={"Resume": "shop"})
            wrong = apply(first.replace("shop.db", "missing/shop.db"), grace="15s")
            assert wrong["State"] == "failed"
            assert wrong["Reason"].startswith("in step 1, 1 instance failed a check")
            wait_for_both(good[-2])
            assert "EUR" not in answers.values()
    caller.result()
    assert {len(each) for each in calls} == {1, 2}
    print(f"{sum(map(len, calls))} requests, and none failed")


SLOW_AND_FRAGILE = """
import time
from registry_setup import config
GREETING_AT_START = config.value.greeting
Path("loading").touch()
while not Path("may-load").exists():
    time.sleep(0.02)
assert GREETING_AT_START != "fatal"
"""


def test_gunicorn_depends_on_a_worker_that_boots(agent: Client, port: int) -> None:
    def statuses() -> list[str]:
        return [each["Status"] for each in agent.get("/v1/agent/checks").json().values()]

    def runs(number: int) -> bool:
        instances = agent.get("/v1/release/status/web").json()["Instances"]
        is_passing = agent.get("/v1/health/service/web", {"passing": True}).json()
        return is_passing and [each.get("Release") for each in instances] == [number]

    def has_failed() -> bool:
        return agent.get("/v1/release/state/2").json()["Applications"][0]["State"] == "failed"

    run("python manage.py migrate")
    with Path("mysite/settings.py").open("a") as file:
        file.write(SLOW_AND_FRAGILE)
    with serving("gunicorn mysite.wsgi -w1") as server:
        wait_until(Path("loading").exists, "the worker", seconds=90)
        assert statuses() == ["critical", "critical"]
        Path("may-load").touch()
        wait_until(lambda: runs(1), "the instance", seconds=90)

        release(agent, "greeting: fatal")
        wait_until(lambda: runs(2), "the canary", seconds=90)
        psutil.Process(server.pid).children()[0].terminate()
        assert server.wait(90) == 3
        wait_until(has_failed, "the release to be taken back")
        assert statuses() == []


@pytest.mark.parametrize("processes", ["--master -p2", "-p2"])
def test_uwsgi_without_lazy_apps_names_the_remedy(agent: Client, port: int, processes: str) -> None:
    options = f"--enable-threads --need-app --http-socket 127.0.0.1:{port} --module uwsgi_app"
    assert "start uWSGI with --lazy-apps" in run(f"uwsgi {processes} {options}", fails=True)
    assert agent.get("/v1/agent/services").json() == {}


DJANGO_TEST = """
from django.test import TestCase

class Pages(TestCase):
    def test_only_the_health_check_may_use_any_host(self):
        assert self.client.get("/").json()["greeting"] == "hello"
        assert self.client.get("/", headers={"Host": "10.0.0.7"}).status_code == 400
        assert self.client.get("/health", headers={"Host": "10.0.0.7"}).status_code == 200
"""


def test_django_builds_and_tests_without_an_agent(
    port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", f"127.0.0.1:{port}")
    for file in Path().glob("test_*.py"):
        file.unlink()
    Path("tests.py").write_text(DJANGO_TEST)
    Path("build.sh").write_text(WITHOUT_AGENT)
    output = run("sh -e build.sh")
    assert output.count("System check identified no issues") == 2
    assert "Ran 1 test" in output
    assert output.count("using no agent") == 2
    assert "cannot connect" not in output


def test_a_call_is_retried_on_a_second_instance(agent: Client, port: int) -> None:
    open_port = int(agent.settings.address.rpartition(":")[2])
    for each, weight in ((port, 1000), (open_port, 1)):
        service = {"ID": str(each), "Service": "api", "Port": each, "Weights": {"Passing": weight}}
        node = {"Node": "other", "Address": "127.0.0.1", "Service": service}
        agent.put("/v1/catalog/register", json_body=node)
    Path("call.py").write_text("import calls; print(calls.get('api', '/v1/status/leader'))")
    assert "200 OK" in run("python call.py")


MORE_TESTS = """
import pytest
from fastapi.testclient import TestClient
from fastapi_app import app
from registry_agent_client import ConfigRejected
from registry_setup import config, registry
from tasks import greet

def test_django(local_registry, client, db):
    local_registry.set_config("web", {"greeting": "hi"})
    assert client.get("/").json()["greeting"] == "hi"

def test_celery(local_registry):
    local_registry.set_config("web", {"greeting": "hi"})
    assert greet() == "hi"

def test_fastapi(local_registry):
    with TestClient(app) as client:
        local_registry.set_config("web", {"greeting": "hi"})
        assert client.get("/").json()["greeting"] == "hi"

@pytest.mark.parametrize("greeting", ["hi", "hello", "hi"])
def test_nothing_is_left_of_the_test_before(local_registry, greeting):
    assert (config.value.greeting, registry.kv.get("flag")) == ("hello", None)
    local_registry.kv.put("flag", "on")
    local_registry.set_config("web", {"greeting": greeting})
    assert config.value.greeting == greeting

@pytest.mark.parametrize("name", ["pool", "size"])
def test_an_application_without_files(local_registry, name):
    local_registry.set_config("other", {f"db.{name}": 5})
    assert registry.config("other").value == {"db": {name: 5}}

def test_a_value_that_does_not_fit(local_registry):
    with pytest.raises(ConfigRejected, match="greeting"):
        local_registry.set_config("web", {"greeting": [1]})
    local_registry.set_config("other", {"greeting": [1]})
    assert config.value.greeting == "hello" and "does not fit" in config.error
"""


def test_the_tests_of_the_page_leave_the_developers_agent_alone(agent: Client) -> None:
    release(agent, "greeting: from the developer's agent")
    Path("test_more.py").write_text(MORE_TESTS)
    before = agent.get("/v1/catalog/services").index
    assert "10 passed" in run("pytest -p pytest_django.plugin --ds=mysite.settings")
    assert agent.get("/v1/catalog/services").index == before


def test_the_fixture_alone_refuses_an_application_that_is_connected_already() -> None:
    Path("pytest.ini").write_text("")
    Path("conftest.py").write_text('pytest_plugins = ["registry_agent_client.testing"]')
    assert "addopts = -p registry_agent_client.testing" in run("pytest test_flask.py", fails=True)
