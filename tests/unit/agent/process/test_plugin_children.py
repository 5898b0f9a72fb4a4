"""A plugin's threads and child processes neither stop the agent nor hold up its exit."""

import os
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from textwrap import dedent, indent

import pytest

from registry.testing.process import AgentProcess, wait_until
from support.platforms.linux import needs_linux

pytestmark = [pytest.mark.fresh_interpreter, needs_linux("/proc")]

METHODS = ("fork", "forkserver", "spawn")

#: A check that runs the test's code once, and keeps what that code returns as its output.
PLUGIN = """
import asyncio, atexit, multiprocessing, os, signal, socket, subprocess, sys, threading, time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from registry.hooks import CheckResult, CheckType, hookimpl

kept = []

def note(*pids):
    with open("children", "a") as file:
        print(*pids, file=file)

def start(method, daemon=False):
    child = multiprocessing.get_context(method).Process(target=time.sleep, args=(600,))
    child.daemon = daemon
    child.start()
    note(child.pid)
    return child

def fork():
    if not (pid := os.fork()):
        time.sleep(600)
        os._exit(0)
    note(pid)
    return pid

async def act():
{code}

class Runner:
    output = None

    async def run(self):
        if self.output is None and Path("go").exists():
            Path("go").unlink()
            self.output = f"done: {{await act()}}"
        return CheckResult("passing", self.output or "")

@hookimpl
def registry_check_types():
    return [CheckType(key="act", type_name="act", settings=str, create=lambda *_: Runner())]
"""

StartAgent = Callable[[str], AgentProcess]


def children(agent: AgentProcess) -> list[int]:
    file = agent.root / "children"
    return list(map(int, file.read_text().split())) if file.exists() else []


def is_running(pid: int) -> bool:
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    return False


def kill_children(agent: AgentProcess) -> None:
    for pid in children(agent):
        with suppress(OSError):
            if Path(f"/proc/{pid}/cwd").samefile(agent.root):  # the id may have a new owner
                os.kill(pid, signal.SIGKILL)


@pytest.fixture
def start_agent(tmp_path: Path) -> Iterator[StartAgent]:
    def start(code: str) -> AgentProcess:
        (plugins := tmp_path / "plugins").mkdir()
        (plugins / "acting.py").write_text(PLUGIN.format(code=indent(dedent(code), "    ")))
        check = {"id": "act", "name": "act", "act": "once", "interval": "1s", "timeout": "60s"}
        agent = AgentProcess(
            tmp_path,
            arguments=("-server", "-bootstrap", f"-plugin-dir={plugins}"),
            config={"checks": [check]},
        )
        stack.callback(kill_children, agent)
        return stack.enter_context(agent)

    with ExitStack() as stack:
        yield start


def act(agent: AgentProcess) -> str:
    """Let the plugin run its code, and return the result."""

    def output() -> str:
        agent.check_running()
        return str(agent.client.get("/v1/agent/checks").json()["act"]["Output"])

    (agent.root / "go").touch()
    wait_until(lambda: bool(output()), "the check has run", seconds=60)
    return output().removeprefix("done: ")


TERMINATE = """
children = [start({0!r}) for _ in range(3)]
for child in [*children, start({0!r})][::-1]:  # the last child has hardly begun
    child.terminate()
    child.join()
return {{child.exitcode for child in children}}
"""
POOL = """
with multiprocessing.get_context({!r}).Pool(2) as pool:
    note(*(each.pid for each in multiprocessing.active_children()))
    pool.apply_async(time.sleep, (600,))
    return pool.apply(abs, (-1,))
"""
EXIT_IN_FORK = """
def status():
    if not (pid := os.fork()):
        sys.exit(7)
    note(pid)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
return status() == await asyncio.to_thread(status) == 7
"""
SIGNAL_FORKS = """
ends = []
for number in (signal.SIGTERM, signal.SIGUSR2, signal.SIGHUP) * 10:
    os.kill(pid := fork(), number)
    ends.append(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -number)
return all(ends)
"""
SUBPROCESS = """
child = subprocess.Popen(["sleep", "600"], preexec_fn=os.setsid)
child.terminate()
return child.wait()
"""
ENDED = {
    **{f"terminate, {each}": (TERMINATE.format(each), "{-15}") for each in METHODS},
    **{f"pool, {each}": (POOL.format(each), "1") for each in METHODS},
    "os.fork": (SIGNAL_FORKS, "True"),
    "sys.exit in a fork": (EXIT_IN_FORK, "True"),
    "subprocess": (SUBPROCESS, "-15"),
}


@pytest.mark.parametrize("case", ENDED)
def test_a_signal_for_a_child_ends_only_that_child(start_agent: StartAgent, case: str) -> None:
    code, result = ENDED[case]
    agent = start_agent(code)
    assert act(agent) == result
    assert agent.client.put("/v1/kv/a", body=b"1").json() is True
    # If the agent had taken a child's signal, this one would be its second, with the status 1.
    assert agent.stop() == 0


PROCESS_POOL = """
kept.append(pool := ProcessPoolExecutor(2, multiprocessing.get_context({!r})))
pool.submit(time.sleep, 600)
pool.submit(abs, 1).result()
note(*(each.pid for each in multiprocessing.active_children()))
"""
LEFT_RUNNING = {
    "thread": "threading.Thread(target=time.sleep, args=(600,), daemon=False).start()",
    "timer": "timer = threading.Timer(600, print); timer.daemon = False; timer.start()",
    "thread pool": "ThreadPoolExecutor().submit(time.sleep, 600)",
    "to_thread": "kept.append(asyncio.create_task(asyncio.to_thread(time.sleep, 600)))",
    "atexit": "atexit.register(time.sleep, 600)",
    "child that ignores SIGTERM": (
        "signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]); start('fork', daemon=True)"
    ),
    **{f"child, {each}": f"start({each!r})" for each in METHODS},
    **{f"process pool, {each}": PROCESS_POOL.format(each) for each in METHODS},
}


@pytest.mark.parametrize("case", LEFT_RUNNING)
def test_the_agent_exits_cleanly_whatever_still_runs(start_agent: StartAgent, case: str) -> None:
    agent = start_agent(LEFT_RUNNING[case])
    assert act(agent) == "None"
    assert agent.stop() == 0, agent.log_tail()
    wait_until(lambda: not any(map(is_running, children(agent))), "the children have ended")


def test_ctrl_c_calls_the_exit_handlers_although_a_thread_hangs(start_agent: StartAgent) -> None:
    agent = start_agent(f"{LEFT_RUNNING['thread']}\natexit.register(print, 'last words')")
    act(agent)
    agent.process.send_signal(signal.SIGINT)
    assert agent.process.wait(20) == 0
    assert agent.log_tail().count("last words") == 1


def test_a_failed_start_ends_although_a_thread_hangs(tmp_path: Path) -> None:
    (plugins := tmp_path / "plugins").mkdir()
    (plugins / "acting.py").write_text(PLUGIN.format(code="    pass") + LEFT_RUNNING["thread"])
    agent = AgentProcess(
        tmp_path, arguments=("-dev", f"-plugin-dir={plugins}"), config={"no_such_key": 1}
    )
    try:
        assert agent.start(wait=False).process.wait(30) == 1
    finally:
        agent.kill()
    assert "no_such_key" in agent.log_tail()


@pytest.mark.parametrize("end", [AgentProcess.stop, AgentProcess.kill])
def test_the_agent_starts_again_while_a_fork_still_runs(
    start_agent: StartAgent, end: Callable[[AgentProcess], object]
) -> None:
    agent = start_agent("""
        reading, writing = os.pipe()
        if not (pid := os.fork()):
            os.write(writing, b"begun")
            time.sleep(600)
            os._exit(0)
        note(pid)
        os.read(reading, 5)
    """)
    with socket.create_connection((agent.address, agent.ports["http"]), 30) as client:
        act(agent)
        end(agent)
        assert client.recv(1) == b""
    agent.start()
    assert all(map(is_running, children(agent)))


def test_a_fork_keeps_the_sockets_of_its_plugin(start_agent: StartAgent) -> None:
    agent = start_agent("""
        with socket.create_server(("127.0.0.1", 0)) as server:
            if not (pid := os.fork()):
                try:
                    server.accept()[0].sendall(b"hello")
                finally:
                    os._exit(0)
            note(pid)
            return server.getsockname()[1]
    """)
    with socket.create_connection(("127.0.0.1", int(act(agent))), 30) as client:
        assert client.recv(5) == b"hello"
