"""Under `appconfig exec`, a program starts and stops as it would without it, and is tried first."""

import logging
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from registry.cli.main import main
from registry.client import Client
from registry.testing.agent_thread import agent_thread
from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from support.platforms.linux import needs_linux

pytestmark = [pytest.mark.slow, needs_linux("subreapers, and further loopback addresses")]

NODE_ADDRESS = "127.0.0.7"
WORKER = "-register", "-service=web-worker", "-instance=worker-1", "-health-interval=1s"

#: Notes its start and some signals, and exits on the value "fatal".
NOTES = """
[ "$A" = fatal ] && exit 3
for name in QUIT HUP WINCH; do trap "echo $name >> log" $name; done
echo "started $A" >> log
while :; do sleep 0.02; done
"""

Start = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture
def agent(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Client]:
    with agent_thread(config={"bind_addr": NODE_ADDRESS} | getattr(request, "param", {})) as agent:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.client.settings.address)
        monkeypatch.setenv("REGISTRY_CACHE_DIR", str(tmp_path / "cache"))
        Path("log").touch()
        client = Client(agent.client.settings._replace(token="root"))
        release(client, "1")
        yield client


@pytest.fixture
def start(agent: Client) -> Iterator[Start]:
    def heed_signals() -> None:  # a test run in the background ignores these
        for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
            signal.signal(number, signal.SIG_DFL)

    def start(*words: str, prefix: tuple[str, ...] = (), **options: Any) -> subprocess.Popen[bytes]:
        command = sys.executable, "-m", "registry", "appconfig", "exec", "web", "-settle=0"
        with Path("said").open("w") as said:
            options |= {"stdin": subprocess.DEVNULL, "stderr": said, "preexec_fn": heed_signals}
            process = subprocess.Popen([*prefix, *command, "-env=A", *words], **options)
        stack.enter_context(process)
        stack.callback(process.terminate)
        return process

    with ExitStack() as stack:
        yield start


def release(agent: Client, a: str, *, b: str = "1", now: bool = True, bake: str = "2s") -> None:
    manifest = f"rollout: {{services: [web-worker], bake: {bake}, timeout: 60s}}"
    files = {"registry.yaml": manifest, "web/default.yaml": f"{{a: {a}, b: {b}}}", "web/b.conf": b}
    agent.put("/v1/release/apply", json_body={"Files": files, "Now": now})


def set_now(setting: str) -> None:
    assert main(["release", "set", "web", setting, "-now"]) == 0


def wait_for_log(*lines: str) -> None:
    log = Path("log")
    wait_until(lambda: log.read_text().splitlines() == list(lines), log.read_text, seconds=60)


def said() -> str:
    return Path("said").read_text()


def wait_for_instance(agent: Client, **expected: object) -> None:
    def reports() -> list[dict[str, object]]:
        return agent.get("/v1/release/status/web").json()["Instances"]

    wait_until(
        lambda: any(each.items() >= expected.items() for each in reports()),
        lambda: f"{expected} in {reports()}; {said()}",
        seconds=60,
    )


def wait_for_result(agent: Client, number: int) -> str:
    def state() -> str:
        return str(agent.get("/v1/release/rollout/web", {"release": number}).json()["State"])

    wait_until(lambda: state() != "running", said, seconds=90)
    return state()


@pytest.mark.essential
def test_a_worker_without_a_port_is_a_canary(agent: Client, start: Start) -> None:
    start(*WORKER, "--", "sh", "-c", NOTES)
    wait_for_instance(agent, Release=1, Health="passing")
    assert agent.get("/v1/catalog/service/web").json() == []
    release(agent, "fatal", now=False)
    assert wait_for_result(agent, 2) == "failed"
    wait_for_log("started 1", "started 1")
    wait_for_instance(agent, State="applied", Health="passing")
    release(agent, "2", now=False)
    wait_for_log("started 1", "started 1", "started 2")
    assert "no part in rollouts" not in said()


def test_the_check_asks_the_address_that_clients_get(agent: Client, start: Start) -> None:
    (port,) = free_ports(1)
    with socket.create_server((NODE_ADDRESS, port)):
        start("-register", f"-port={port}", "-health-interval=1s", "--", "sleep", "600")
        wait_for_instance(agent, Health="passing")


def test_signals_are_passed_on_and_later_releases_arrive(agent: Client, start: Start) -> None:
    process = start("--", "sh", "-c", NOTES)
    wait_for_log(*(lines := ["started 1"]))
    for name in ("QUIT", "HUP", "WINCH"):
        process.send_signal(signal.Signals[f"SIG{name}"])
        wait_for_log(*(lines := [*lines, name]))
    release(agent, "2", b="2")
    wait_for_log(*lines, "started 2")
    assert said().count("takes no part in rollouts") == 1
    assert "changed, but not passed on to the program: B" in said()


#: Notes each SIGQUIT, and ends on SIGHUP.
NOTES_SIGNALS = """
import signal
numbers = signal.SIGQUIT, signal.SIGHUP
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
def note(text): print(text, file=open("log", "a"), flush=True)
note("started 1")
while signal.sigwait(numbers) == signal.SIGQUIT:
    note("QUIT")
note("HUP")
"""


@pytest.mark.parametrize("is_foreground", [True, False], ids=["key", "kill"])
def test_a_program_on_a_terminal_gets_a_signal_once(start: Start, is_foreground: bool) -> None:
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb"):
        # The leader of a session gets the first terminal that it opens.
        prefix = "sh", "-c", f'exec "$@" <{os.ttyname(terminal)}', "shell"
        Path("notes.py").write_text(NOTES_SIGNALS)
        words = "--", sys.executable, "notes.py"
        process = start(*words, prefix=prefix, start_new_session=is_foreground)
        wait_for_log("started 1")
        if is_foreground:
            keys.write(b"\x1c")
        else:
            process.send_signal(signal.SIGQUIT)
        wait_for_log("started 1", "QUIT")
        process.send_signal(signal.SIGHUP)
        wait_for_log("started 1", "QUIT", "HUP")
        assert process.wait(60) == 0


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux takes a thread's id in kill()")
def test_a_signal_that_another_thread_gets_is_passed_on(start: Start) -> None:
    """The kernel chooses another thread if the main thread still has an earlier signal."""
    Path("notes.py").write_text(NOTES_SIGNALS)
    process = start("--", sys.executable, "notes.py")
    wait_for_log("started 1")
    threads = {int(each) for each in os.listdir(f"/proc/{process.pid}/task")}
    os.kill(min(threads - {process.pid}), signal.SIGHUP)
    wait_for_log("started 1", "HUP")
    assert process.wait(60) == 0


@pytest.mark.parametrize("words", [["-once"], []], ids=["once", "following"])
def test_ctrl_c_is_left_to_the_program(agent: Client, start: Start, words: list[str]) -> None:
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb"):
        prefix = "sh", "-c", f'exec "$@" <{os.ttyname(terminal)}', "shell"
        # The first program outlives -grace after Ctrl-C, as psql does.
        script = f"""[ "$A" = 1 ] && trap 'sleep 0.3; echo INT >> log' INT\n{NOTES}"""
        program = "-grace=10ms", "--", "sh", "-c", script
        process = start(*words, *program, prefix=prefix, start_new_session=True)
        wait_for_log("started 1")
        keys.write(b"\x03")
        wait_for_log("started 1", "INT")
        if not words:
            release(agent, "2")
            wait_for_log("started 1", "INT", "started 2")
            keys.write(b"\x03")
            assert process.wait(60) == 128 + signal.SIGINT


@pytest.mark.parametrize(("trap", "status"), [("", 128 + signal.SIGUSR1), ("exit 0", 0)])
def test_a_signal_that_ends_a_canary_rejects_no_release(
    agent: Client, start: Start, trap: str, status: int
) -> None:
    process = start(*WORKER, "--", "sh", "-c", f"trap '{trap or '-'}' USR1\n{NOTES}")
    wait_for_instance(agent, Release=1, Health="passing")
    release(agent, "2", now=False)
    wait_for_log("started 1", "started 2")
    process.send_signal(signal.SIGUSR1)
    assert process.wait(60) == status
    assert "rejected" not in said()


def test_a_canary_that_has_survived_a_signal_still_rejects_its_release(
    agent: Client, start: Start
) -> None:
    script = f"""[ "$A" = 2 ] && trap 'sleep 3; exit 3' USR1\n{NOTES}"""
    process = start(*WORKER, "-grace=60s", "--", "sh", "-c", script)
    wait_for_instance(agent, Release=1, Health="passing")
    release(agent, "2", now=False, bake="50s")
    wait_for_log("started 1", "started 2")
    process.send_signal(signal.SIGUSR1)
    wait_until(lambda: "rejected" in said() or process.poll() is not None, said, seconds=60)
    assert "release 2 is rejected" in said()
    wait_for_log("started 1", "started 2", "started 1")


@pytest.mark.parametrize("name", ["INT", "TERM", "USR2"])
def test_the_ending_signals_end_even_a_program_that_ignores_them(start: Start, name: str) -> None:
    script = f"trap '' INT TERM USR2\n{NOTES}"
    process = start("-stop-signal=USR2", "-grace=100ms", "--", "sh", "-c", script)
    wait_for_log("started 1")
    process.send_signal(signal.Signals[f"SIG{name}"])
    assert process.wait(60) == 128 + signal.SIGKILL


#: Like Celery, it lets the task of its child finish before it exits.
PARENT = """
import signal, subprocess, sys
task = subprocess.Popen(["sh", "-c", "until [ -e finish ]; do sleep 0.02; done"])
def note(text): print(text, file=open("log", "a"), flush=True)
signal.signal(signal.SIGTERM, lambda *_: note("stopping"))
note("started")
note(f"task {task.wait()}")
"""


def test_a_program_behind_a_script_stops_its_own_children(agent: Client, start: Start) -> None:
    Path("parent.py").write_text(PARENT)
    start("-grace=60s", "--", "sh", "-c", f'[ "$A" = 1 ] && {sys.executable} parent.py; sleep 600')
    wait_for_log("started")
    release(agent, "2")
    wait_for_log("started", "stopping")
    Path("finish").touch()
    wait_for_log("started", "stopping", "task 0")


#: Notes the signal that stops it.
STOPPED = """
import signal, sys, time
def note(text): print(text, file=open("log", "a"), flush=True)
for number in {signal.SIGTERM, signal.SIGQUIT}:
    if signal.getsignal(number) is not signal.SIG_IGN:
        signal.signal(number, lambda number, _: sys.exit(note(signal.Signals(number).name)))
note("started")
while True:
    time.sleep(0.02)
"""


@pytest.mark.parametrize(
    ("script", "name"),
    [("exec {}", "SIGQUIT"), ("{}; true", "SIGQUIT"), ("{} & wait", "SIGTERM")],
    ids=["no script", "bash ignores it", "a background job ignores it"],
)
def test_a_process_that_ignores_the_stop_signal_gets_sigterm(
    start: Start, script: str, name: str
) -> None:
    Path("stopped.py").write_text(STOPPED)
    script = script.format(f"{sys.executable} stopped.py")
    process = start("-stop-signal=QUIT", "-grace=20s", "--", "bash", "-c", script)
    wait_for_log("started")
    process.terminate()
    process.wait(60)
    assert Path("log").read_text().split() == ["started", name]


def test_sigint_stops_a_program_behind_a_script_in_good_order(start: Start) -> None:
    Path("parent.py").write_text(PARENT)
    process = start("-grace=60s", "--", "sh", "-c", f"{sys.executable} parent.py; true")
    wait_for_log("started")
    process.send_signal(signal.SIGINT)
    wait_for_log("started", "stopping")
    Path("finish").touch()
    process.wait(60)
    wait_for_log("started", "stopping", "task 0")


ACTIVATED = """
import os, socket, sys
assert (os.environ["LISTEN_PID"], os.environ["LISTEN_FDS"]) == (str(os.getpid()), "1")
listener = socket.socket(fileno=3)
print("started", os.environ["A"], file=open("log", "a"), flush=True)
while True:
    listener.accept()[0].sendall(os.environ["A"].encode())
"""


def test_a_socket_of_systemd_is_passed_on_to_each_start(agent: Client, start: Start) -> None:
    def answer() -> bytes:
        with socket.create_connection(listener.getsockname(), timeout=60) as connection:
            return connection.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        script = f'exec 3<&{listener.fileno()}; LISTEN_FDS=1 LISTEN_PID=$$ exec "$@"'
        words = "-pristine", "--", sys.executable, "-c", ACTIVATED
        start(*words, prefix=("bash", "-c", script, "systemd"), pass_fds=[listener.fileno()])
        assert answer() == b"1"
        release(agent, "2")
        wait_for_log("started 1", "started 2")
        assert answer() == b"2"


def test_the_program_gets_its_arguments_and_variables_unchanged(start: Start) -> None:
    variables = {k: v for k, v in os.environ.items() if not k.startswith(("LC_", "LANG"))}
    script = "tr '\\0' '\\n' </proc/$$/cmdline | head -1 >>log; echo ${LC_CTYPE-unset} >>log"
    start("--", "sh", "-c", script, env=variables)
    wait_for_log("sh", "unset")


@pytest.mark.parametrize(("script", "is_told"), [("sleep 600 &", True), ("true", False)])
def test_a_server_that_goes_into_the_background_is_named(
    start: Start, script: str, is_told: bool
) -> None:
    assert start("--", "sh", "-c", script).wait(60) == 0
    assert ("gone into the background" in said()) == is_told


@pytest.mark.parametrize(
    ("words", "line", "remark"),
    [
        (WORKER, "started 1", "restarts for new files"),
        ((*WORKER, "-check=test -e {}/b"), "HUP", ""),
        ((), "HUP", "warning: without -check"),
    ],
    ids=["instance", "instance with -check", "no instance"],
)
def test_only_checked_files_are_signalled_to_an_instance(
    agent: Client, start: Start, words: tuple[str, ...], line: str, remark: str
) -> None:
    start(*words, "-file=b.conf=b", "-reload-signal=HUP", "--", "sh", "-c", NOTES)
    wait_for_log("started 1")
    release(agent, "1", b="2")
    wait_for_log("started 1", line)
    assert remark in said()
    assert said().count("without -check") == bool(remark)


@pytest.mark.parametrize(
    "words", [["-reload=true"], ["-reload-signal=HUP", "-check=test -e {}/b"]], ids=["run", "HUP"]
)
def test_only_a_start_is_applied(agent: Client, start: Start, words: list[str]) -> None:
    def reason() -> str:
        return str(agent.get("/v1/release/rollout/web").json()["Reason"])

    start(*WORKER, *words, "-file=b.conf=b", "--", "sh", "-c", NOTES)
    wait_for_log("started 1")
    wait_for_instance(agent, Release=1, State="applied", Health="passing")
    release(agent, "1", b="2", now=False, bake="1s")
    assert wait_for_result(agent, 2) == "promoted"
    assert reason().startswith("1 instance fetched it, but had only a heartbeat")
    assert "not seen to take effect" in reason()
    set_now("unused=1")
    wait_for_instance(agent, Release=3, State="fetched")
    release(agent, "2", b="3")
    wait_for_instance(agent, Release=4, State="applied")


def test_an_urgent_variable_arrives_beside_a_file_during_a_rollout(
    agent: Client, start: Start
) -> None:
    agent.put("/v1/agent/service/register", json_body={"Name": "web"})
    agent.put("/v1/appconfig/web/running", json_body={"Instance": "web", "Release": 1})
    wait_for_instance(agent, State="applied")
    release(agent, "1", b="2", now=False, bake="1h")
    start("-file=b.conf=b", "--", "sh", "-c", NOTES)
    wait_for_log("started 1")
    set_now("a=2")
    wait_for_log("started 1", "started 2")
    assert Path("b").read_text() == "1"


#: The token of "Keep secrets" in config-server.md.
INSTANCE_RULES = """
key_prefix "config/web/default/"      { policy = "read", secrets = "read" }
key_prefix "config/web/profile/prod/" { policy = "read", secrets = "read" }
service "web"                         { policy = "write" }
node_prefix ""                        { policy = "read" }
"""
ACL = {
    "enabled": True,
    "default_policy": "deny",
    "tokens": {"initial_management": "root", "agent": "root"},
}


@pytest.mark.essential
@pytest.mark.parametrize("agent", [{"acl": ACL}], indirect=True, ids=["acl"])
def test_the_manuals_token_restarts_without_a_warning(
    agent: Client, start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    agent.put("/v1/acl/policy", json_body={"Name": "web", "Rules": INSTANCE_RULES})
    token = agent.put("/v1/acl/token", json_body={"Policies": [{"Name": "web"}]}).json()
    neighbour = {"Name": "db", "Check": {"TTL": "1h", "Status": "passing"}}  # hidden from the token
    agent.put("/v1/agent/service/register", json_body=neighbour)
    (port,) = free_ports(1)
    words = "-profile=prod", "-register", f"-port={port}", "-health-interval=1s", "-drain=0"
    caplog.clear()
    with socket.create_server((NODE_ADDRESS, port)):
        variables = os.environ | {"REGISTRY_HTTP_TOKEN": token["SecretID"]}
        process = start(*words, "--", "sh", "-c", NOTES, env=variables)
        wait_for_instance(agent, Release=1, Health="passing")
        release(agent, "2", now=False)
        assert wait_for_result(agent, 2) == "promoted"
        process.terminate()
        process.wait(60)
        wait_until(lambda: not agent.get("/v1/catalog/service/web").json(), said, seconds=60)
    assert "only the port was checked" in agent.get("/v1/release/rollout/web").json()["Reason"]
    warnings = [it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING]
    assert not [each for each in warnings if re.search("(?i)denied|ACL|check", each)]
    assert not re.search("(?i)denied|ACL|warning|cannot", said())


def test_a_failed_restart_shows_the_output_of_the_check(agent: Client, start: Start) -> None:
    (port,) = free_ports(1)
    script = f'[ "$A" = 1 ] && exec {sys.executable} -m http.server -b {NODE_ADDRESS} {port}'
    words = "-register", f"-port={port}", "-health-interval=1s", "-drain=0"
    start(*words, "--", "sh", "-c", f"{script}; exec sleep 600")
    wait_for_instance(agent, Release=1, Health="passing")
    files = {"web/default.yaml": "a: 2"}
    agent.put("/v1/release/apply", json_body={"Files": files, "Rollout": {"Grace": "1h"}})

    def problems() -> str:
        instances = agent.get("/v1/release/rollout/web").json()["Instances"]
        return " ".join(each["Problem"] for each in instances)

    wait_until(lambda: re.search("since its restart: .*refused", problems()), problems, seconds=60)


def test_a_program_that_its_reload_has_killed_restarts_after_the_rollback(
    agent: Client, start: Start
) -> None:
    script = f"echo $$ > pid; trap 'grep fatal b && sleep 1 && exit 3' USR1; {NOTES}"
    start(*WORKER, "-file=b.conf=b", "-reload=kill -USR1 $(cat pid)", "--", "sh", "-c", script)
    wait_for_instance(agent, Release=1, State="applied", Health="passing")
    wait_for_log("started 1")
    release(agent, "1", b="fatal", now=False)
    assert wait_for_result(agent, 2) == "failed"
    wait_for_log("started 1", "started 1")
    assert Path("b").read_text() == "1"


@pytest.mark.parametrize(
    ("exits", "reloads"), [(3, "exit 1"), (3, "exit 0"), (0, "exit 1"), (3, "sleep 600")]
)
def test_a_program_that_ends_during_its_reload_restarts_after_the_rollback(
    agent: Client, start: Start, exits: int, reloads: str
) -> None:
    script = f"echo $$ > pid; trap 'grep fatal b && exit {exits}' USR1; {NOTES}"
    ended = "while kill -0 $(cat pid); do sleep 0.1; done"
    reload = f"-reload=kill -USR1 $(cat pid) && if grep fatal b; then {ended}; {reloads}; fi"
    process = start(*WORKER, "-file=b.conf=b", reload, "--", "sh", "-c", script)
    wait_for_instance(agent, Release=1, State="applied", Health="passing")
    wait_for_log("started 1")
    release(agent, "1", b="fatal", now=False)
    wait_until(lambda: process.poll() is not None or "it restarts after" in said(), said)
    assert process.poll() is None
    assert wait_for_result(agent, 2) == "failed"
    wait_for_log("started 1", "started 1")
    assert Path("b").read_text() == "1"
