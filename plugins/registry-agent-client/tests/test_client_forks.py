"""A client that was opened before a fork. Each scene runs in an interpreter of its own."""

import os
import signal
import socket
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace

import httpx
import pytest
from registry_agent_client import SyncRegistry

from registry.client import Client
from registry.testing.process import wait_until

PRELUDE = """
import asyncio, gc, multiprocessing, os, signal, sys, threading, unittest
from registry.client import Client
from registry.testing.process import wait_until
from registry_agent_client import LockLost, Registry, SyncRegistry, client, forks

client.CATCH_UP_S = forks.PAUSE_S = 60  # the machine may be busy
os.register_at_fork(after_in_child=lambda: signal.alarm(60))
agent, name, raises = Client(), sys.argv[1], unittest.TestCase().assertRaisesRegex

def release(port):
    files = {f"{name}/default.yaml": f"port: {port}"}
    agent.put("/v1/release/apply", json_body={"Repository": name, "Files": files, "Now": True})

def in_child(function):
    child = multiprocessing.get_context("fork").Process(target=function)
    child.start()
    child.join()
    assert child.exitcode == 0, child.exitcode

release(1)
"""

SCENES = {
    "children and grandchildren follow": """
        def follow(port):
            release(port)
            assert settings.value == next(changes) == {"port": port}  # at the first use
            release(port + 1)
            assert next(changes) == {"port": port + 1}
            if port == 2:
                in_child(lambda: follow(4))

        def discover_and_watch():
            with registry.service(name, port=80), registry.lock(name, ttl="60s"):
                assert found.pick(wait="60s").port == 80
            registry.kv.put(name, "new")
            assert next(entries).text == "new"

        with SyncRegistry() as registry:
            settings, found = registry.config(name), registry.discover(name)
            changes, entries = settings.changes(), registry.kv.watch(name)
            assert (next(changes), next(entries), found.instances()) == ({"port": 1}, None, ())
            in_child(lambda: follow(2))
            in_child(discover_and_watch)
            assert {"port": 5} in changes
    """,
    "a child goes on with each iterator, also one on which a thread of the parent waits": """
        def follow():
            with registry.service(name, port=80), registry.lock(name, value="child", ttl="60s"):
                assert [instance.port for instance in next(instances)] == [80]
                assert next(holders).text == "child"
                assert [entry.key for entry in next(entries)] == [f"{name}/.lock"]
                assert instances.error == holders.error == entries.error == ""

        import warnings
        warnings.simplefilter("ignore", DeprecationWarning)  # about the fork beside a thread
        with SyncRegistry() as registry:
            instances, holders = registry.discover(name).changes(), registry.watch_holder(name)
            entries = registry.kv.watch(f"{name}/", recurse=True)
            assert (next(instances), next(holders), next(entries)) == ((), None, [])
            threading.Thread(target=list, args=[instances]).start()
            latest = next(iter(registry._registry._catalog._followed.values())).instances
            wait_until(lambda: latest._replaced._waiters, "the thread's wait")
            in_child(follow)
    """,
    "the exit of a child takes nothing from its parent": """
        with (
            SyncRegistry() as registry,
            registry.service(name, id=name, ttl="1h"),
            registry.lock(name, ttl="60s") as lock,
        ):
            settings = registry.config(name)
            for uses_it in (False, True):
                if not (child := os.fork()):
                    with raises(LockLost, "parent process"):
                        lock.sleep("1h")
                    if uses_it:
                        with registry.service(name, id=name, ttl="1h"):
                            gc.collect()
                    sys.exit()
                assert os.waitpid(child, 0)[1] == 0
                assert name in agent.get("/v1/agent/services").json()
                assert registry.kv.get(f"{name}/.lock").modify_index == lock.fence
            release(2)
            assert {"port": 2} in settings.changes()
        assert name not in agent.get("/v1/agent/services").json()
    """,
    "a client needs no block, and closes at the exit": """
        registry = SyncRegistry(agent.settings.address.replace("127.0.0.1", "localhost"))
        assert not forks.loops
        registry.kv.list(name)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        os.kill(os.getpid(), signal.SIGUSR1)  # fatal if a thread of the client receives it
        signal.sigwait([signal.SIGUSR1])
        if not os.fork():
            registry.register(name, id=name, ttl="1h")
            if not os.fork():
                assert registry.config(name).value == {"port": 1}
                status = lambda: agent.get(f"/v1/release/status/{name}").json()["Instances"]
                wait_until(lambda: any(it.get("Release") for it in status()), "the child's report")
                sys.exit()
            assert os.wait()[1] == 0
            assert name in agent.get("/v1/agent/services").json()
            sys.exit()
        assert os.wait()[1] == 0
        assert name not in agent.get("/v1/agent/services").json()
    """,
    "a child starts during an outage": """
        def use():
            import logging
            logging.disable()
            registry._registry._connection._url = "http://127.0.0.1:1"
            assert (settings.value, found.pick().port) == ({"port": 1}, 80)
            assert "cannot connect" in settings.error

        with SyncRegistry() as registry, registry.service(name, port=80, ttl="1h"):
            settings, found = registry.config(name, on_disk=False), registry.discover(name)
            found.pick(wait="60s")
            in_child(use)
    """,
    "an idle child gets what its parent has accepted since the fork": """
        import logging
        logging.disable()
        registry = SyncRegistry()
        settings = registry.config(name, into=dict[str, int], on_disk=False)
        for port, problem in [(2, "cannot connect"), (3, "does not fit")]:
            may_read = multiprocessing.get_context("fork").Event()
            if not os.fork():
                may_read.wait()
                if problem == "cannot connect":
                    registry._registry._connection._url = "http://127.0.0.1:1"
                assert settings.value == {"port": port} and problem in settings.error
                os._exit(0)
            release(port)
            wait_until(lambda: settings.value == {"port": port} and not settings.error, "the value")
            release("misspelt")
            wait_until(lambda: settings.error, "the rejection")
            may_read.set()
            assert os.wait()[1] == 0
    """,
    "a fork waits until the thread holds no mutex": """
        mutex, is_held, forks_now = threading.Lock(), threading.Event(), threading.Event()
        os.register_at_fork(before=forks_now.set)

        async def hold():  # as an import does
            with mutex:
                is_held.set()
                forks_now.wait()
                agent.get("/v1/status/leader")

        with SyncRegistry() as registry:
            threading.Thread(target=registry._portal.call, args=[hold]).start()
            is_held.wait()
            in_child(lambda: sys.exit(mutex.locked()))
    """,
    "the async client fails loudly": """
        async def use(settings):
            with raises(RuntimeError, "before a fork"):
                settings.value
            for call in (registry.kv.list, registry.discover(name).instances):
                with raises(RuntimeError, "before a fork"):
                    await call()

        async def main():
            async with registry:
                settings = await registry.config(name)
                await registry.discover(name).instances()
                in_child(lambda: asyncio.run(use(settings)))
            in_child(lambda: settings.value)  # it is closed, so it promises no changes

        registry = Registry()  # not open yet, so a child may open it
        in_child(lambda: asyncio.run(main()))
    """,
}


@pytest.fixture(autouse=True)
def _reach_the_agent(
    _own_environment: None, agent: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).resolve().parents[1]), prepend=os.pathsep)
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.settings.address)


@pytest.mark.parametrize("scene", SCENES)
def test_after_a_fork(scene: str, name: str) -> None:
    play(PRELUDE + dedent(SCENES[scene]), name)


UNDER_GEVENT = """
def check():
    return asyncio._get_running_loop() is None  # as Django asks before each query

registry = SyncRegistry()
registry.register(f"{name}-checked", check=check)
assert registry.discover(f"{name}-checked").pick(wait="60s") and check()
entries = registry.kv.watch(name)
assert next(entries) is None
waiting = gevent.spawn(next, entries)  # it must not block the other greenlets
gevent.joinall([gevent.spawn(registry.kv.put, name, "new") for _ in range(50)], raise_error=True)
assert waiting.get().text == "new"
"""


@pytest.mark.slow
def test_in_a_program_that_gevent_has_patched(name: str) -> None:
    if not find_spec("gevent"):
        pytest.skip("the extra `test-all` is not installed")
    forking = dedent(SCENES["the exit of a child takes nothing from its parent"])
    play("import gevent.monkey; gevent.monkey.patch_all()" + PRELUDE + UNDER_GEVENT + forking, name)


def test_eventlet_is_refused_once_it_has_patched(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    patched: set[str] = set()
    patcher = SimpleNamespace(is_monkey_patched=patched.__contains__)
    monkeypatch.setitem(sys.modules, "eventlet.patcher", patcher)
    with SyncRegistry() as registry:
        assert registry.kv.get(name) is None
    patched.add("thread")
    with SyncRegistry() as registry, pytest.raises(RuntimeError, match="use gevent or threads"):
        registry.kv.get(name)


ON_A_CANARY = """
registry = SyncRegistry()
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
signal.signal(signal.SIGQUIT, lambda *_: sys.exit(1))
registry.register(name, id=name, ttl="1h", port=int(sys.argv[2]))
settings = registry.config(name)
status = lambda: agent.get(f"/v1/release/status/{name}").json()["Instances"]
wait_until(lambda: any(it.get("Release") for it in status()), "the first report")
body = {"Repository": name, "Files": {f"{name}/default.yaml": "port: 0"}, "Rollout": {"Bake": "1h"}}
agent.put("/v1/release/apply", json_body=body)
assert {"port": 0} in settings.changes()
print(settings.release)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("port", "end", "errors"),
    [
        (0, "1 / 0", ["ZeroDivisionError"]),
        (0, "with registry: 1 / 0", ["ZeroDivisionError"]),
        (0, "with registry: sys.exit(3)", ["exited"]),
        (80, "sys.exit(3)", ["exited"]),
        (80, "with registry: sys.exit(0)", []),
        (80, "signal.raise_signal(signal.SIGTERM); threading.Event().wait()", []),
        (80, "signal.raise_signal(signal.SIGQUIT)", []),
        (80, "with raises(KeyboardInterrupt, ''): signal.raise_signal(signal.SIGINT)", []),
        (80, "signal.signal(signal.SIGTERM, print)", []),  # the client may have missed a signal
        (80, "raise KeyboardInterrupt", []),
        (0, "import code; code.InteractiveInterpreter().runsource('1 / 0')", []),
    ],
)
def test_only_a_crash_of_the_program_rejects_a_canary(
    agent: Client, name: str, port: int, end: str, errors: list[str]
) -> None:
    words = [sys.executable, "-c", PRELUDE + ON_A_CANARY + end, name, str(port)]
    done = subprocess.run(words, capture_output=True, text=True, timeout=100)
    assert done.stdout, done.stderr

    def reported() -> list[str]:
        rollout = agent.get(f"/v1/release/rollout/{name}", {"release": int(done.stdout)}).json()
        return [each["Error"] for each in rollout["Instances"] if each["Error"]]

    wait_until(lambda: reported() == errors, f"the errors {errors}")
    assert name not in agent.get("/v1/agent/services").json()
    agent.put("/v1/release/apply", json_body={"Remove": name, "Force": True})


def play(program: str, name: str) -> None:
    words = [sys.executable, "-Wignore::DeprecationWarning", "-c", program, name]
    done = subprocess.run(words, capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr


WSGI = """
import atexit, contextlib, json, os
from registry_agent_client import SyncRegistry

stack = contextlib.ExitStack()
atexit.register(stack.close)  # each worker runs it too
registry = stack.enter_context(SyncRegistry())
stack.enter_context(registry.service("preloaded", id="preloaded", ttl="1h"))
settings = registry.config("preloaded")

def app(environ, start_response):
    start_response("200 OK", [])
    return [json.dumps([os.getpid(), settings.value["port"]]).encode()]
"""


@pytest.mark.slow
def test_the_workers_of_gunicorn_follow(agent: Client, tmp_path: Path) -> None:
    def release(port: int) -> None:
        files = {"preloaded/default.yaml": f"port: {port}"}
        body = {"Repository": "preloaded", "Files": files, "Now": True}
        agent.put("/v1/release/apply", json_body=body)

    def answer() -> list[int]:
        return httpx.get(url, timeout=60, trust_env=False).json()

    release(1)
    (tmp_path / "wsgi.py").write_text(WSGI)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        descriptor = listener.fileno()
        words = ["gunicorn", "--preload", "--timeout=0", f"--bind=fd://{descriptor}", "wsgi:app"]
        server = subprocess.Popen(
            [sys.executable, "-m", *words],
            cwd=tmp_path,
            env=os.environ | {"HOME": str(tmp_path)},
            pass_fds=[descriptor],
        )
    with server:
        try:
            worker, port = answer()
            assert port == 1
            release(2)
            wait_until(lambda: answer() == [worker, 2], "the change in the same worker")
            os.kill(worker, signal.SIGTERM)
            wait_until(lambda: answer()[0] != worker, "the next worker")
            assert "preloaded" in agent.get("/v1/agent/services").json()
            release(3)
            wait_until(lambda: answer()[1] == 3, "the change in the next worker")
        finally:
            server.terminate()
    assert "preloaded" not in agent.get("/v1/agent/services").json()
