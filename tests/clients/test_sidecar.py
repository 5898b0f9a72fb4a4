"""Unmodified programs under `appconfig exec` and `render`, with a real agent."""

import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from registry.cli.main import main
from registry.client import Client
from registry.testing.agent_thread import agent_thread
from registry.testing.ports import free_ports
from registry.testing.process import wait_until

pytestmark = pytest.mark.slow

NGINX = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")

#: `host.conf` is not part of the release.
NGINX_CONF = """
daemon off; pid nginx.pid; events {}
http { access_log off; include host.conf; include sites/site.conf; }
"""

PRINTS = """
show() { echo "$1 $DB_HOST $(cat note)" >> log; }
trap 'show reloaded' HUP
show started
while :; do sleep 0.02; done
"""


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    with agent_thread() as agent:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("REGISTRY_HTTP_ADDR", agent.client.settings.address)
        monkeypatch.setenv("REGISTRY_CACHE_DIR", str(tmp_path / "cache"))
        yield agent.client


@contextmanager
def running(*words: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(words, stdin=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()


def sidecar(command: str, port: int) -> list[str]:
    flags = f"web -profile=prod -settle=0 -register -port={port} -health-interval=1s"
    return [sys.executable, "-m", "registry", "appconfig", command, *flags.split()]


def release(agent: Client, files: dict[str, str]) -> None:
    named = {f"web/{name}": text for name, text in files.items()}
    agent.put("/v1/release/apply", json_body={"Files": named, "Now": True})


def roll_back() -> None:
    command = [sys.executable, "-m", "registry", "release", "rollback", "-detach", "web"]
    subprocess.run(command, check=True)


def wait_for_report(agent: Client, **expected: object) -> None:
    def reports() -> list[dict[str, object]]:
        return agent.get("/v1/release/status/web").json()["Instances"]

    wait_until(
        lambda: any(each.items() >= expected.items() for each in reports()),
        lambda: f"{expected} in {reports()}",
        seconds=90,
    )


@pytest.mark.essential
@pytest.mark.skipif(not NGINX, reason="needs nginx")
def test_nginx_reloads_under_render(agent: Client, tmp_path: Path) -> None:
    def serve(directive: str) -> None:
        site = f"server {{ listen 127.0.0.1:{port}; {directive}; }}"
        release(agent, {"nginx.conf": NGINX_CONF, "site.conf": site})

    def page() -> str:
        try:
            return httpx.get(f"http://127.0.0.1:{port}", timeout=60, trust_env=False).text
        except httpx.TransportError as error:  # it starts, or an old worker ends
            return str(error)

    (port,) = free_ports(1)
    Path("sites").mkdir()
    modules = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    Path("host.conf").write_text("".join(f"{each}_temp_path temp;" for each in modules))
    nginx = shlex.join([str(NGINX), "-e", "stderr", "-p", str(tmp_path)])
    files = "-file=nginx.conf=nginx.conf", "-file=site.conf=sites/site.conf"
    commands = f"-check={nginx} -t -c {{}}/nginx.conf", f"-reload={nginx} -c nginx.conf -s reload"
    serve("return 200 one")
    once = [sys.executable, "-m", "registry", "appconfig", "render", "web", *files]
    subprocess.run(once, check=True)
    start = *shlex.split(nginx), "-c", "nginx.conf"
    with (
        socket.create_server(("127.0.0.1", 0)) as taken,
        running(*start) as server,
        running(*sidecar("render", port), "-follow", *files, *commands) as follower,
    ):
        wait_for_report(agent, Release=1, State="fetched", Health="passing", Profiles=["prod"])
        assert page() == "one"
        serve("return 200 two")
        wait_until(lambda: page() == "two", "the reload")

        serve("retrun 200 three")
        wait_for_report(agent, Release=2, State="rejected", Error="check-failed")
        assert "return 200 two" in Path("sites/site.conf").read_text()

        serve("return 200 four")
        wait_for_report(agent, Release=4, State="fetched")
        wait_until(lambda: page() == "four", "the reload")

        # A taken port passes the check and the reload, but nginx could not start with it.
        serve(f"listen 127.0.0.1:{taken.getsockname()[1]}")
        wait_for_report(agent, Release=5, State="fetched")
        server.terminate()
        server.wait()
        roll_back()
        wait_for_report(agent, Release=5, State="rejected", Error="reload-failed")
        assert "return 200 four" in Path("sites/site.conf").read_text()
        with running(*start):
            wait_for_report(agent, Release=6, State="fetched")
            assert page() == "four"
    assert (follower.returncode, agent.get("/v1/agent/services").json()) == (0, {})


def test_exec_signals_for_files_and_restarts_for_variables(agent: Client) -> None:
    def change(host: str, note: str) -> None:
        hostile = 'bash: {env: "$(touch hacked)"}'
        release(agent, {"default.yaml": f"db: {{host: {host}}}\n{hostile}", "note.xml": note})

    def wait_for_line(line: str) -> None:
        lines.append(line)
        wait_until(lambda: log.read_text().splitlines() == lines, log.read_text, seconds=90)

    lines: list[str] = []
    (log := Path("log")).touch()
    change("a", "1")
    words = (
        "-env=DB_*",
        "-env-prefix=APP_",
        "-file=note.xml=note",
        "-reload-signal=HUP",
        "-check=test -s {}/note",
    )
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        running(*sidecar("exec", listener.getsockname()[1]), *words, "--", "bash", "-c", PRINTS),
    ):
        wait_for_line("started a 1")
        change("a", "2")
        wait_for_line("reloaded a 2")
        (instance,) = agent.get("/v1/agent/services").json()
        agent.put(f"/v1/agent/service/deregister/{instance}")  # as if the agent had lost it
        change("b", "3")
        wait_for_line("started b 3")
        digest = agent.get("/v1/appconfig/web").headers["x-registry-digest"]
        wait_for_report(agent, Release=3, State="applied", Digest=digest, Health="passing")
    assert agent.get("/v1/agent/services").json() == {}
    assert not os.path.exists("hacked")


@pytest.mark.parametrize(
    ("reload", "left"), [("grep old out", "old"), ("false", "a: 1\n")], ids=["refuses", "is down"]
)
def test_a_single_render_fails_until_the_program_has_reloaded(
    agent: Client, reload: str, left: str
) -> None:
    def render(command: str) -> int:
        words = "appconfig", "render", "web", "-out=yaml=etc/out", f"-reload=cd etc; {command}"
        return subprocess.call([sys.executable, "-m", "registry", *words])

    release(agent, {"default.yaml": "a: 1"})
    Path("etc").mkdir()
    Path("etc/out").write_text("old")
    assert (render(reload), render(reload), Path("etc/out").read_text()) == (1, 1, left)
    assert (render("true"), render("false"), os.listdir("etc")) == (0, 0, ["out"])


def test_the_former_files_return_if_the_program_reloads_them(agent: Client) -> None:
    release(agent, {"default.yaml": "a: 1"})
    reload = "-reload=grep 1 out || test -e mended"
    with running(*sidecar("render", 1), "-follow", "-out=yaml=out", reload):
        wait_for_report(agent, Release=1, State="fetched")
        release(agent, {"default.yaml": "a: 2"})
        wait_for_report(agent, Release=1, State="rejected")
        wait_until(lambda: Path("out").read_text() == "a: 1\n", "the old file")
        Path("mended").touch()
        wait_for_report(agent, Release=2, State="fetched")
        assert Path("out").read_text() == "a: 2\n"


@pytest.mark.parametrize("status", [0, 1], ids=["after the reload", "during the reload"])
def test_a_rollback_restores_the_files_of_a_program_that_was_killed(
    agent: Client, status: int
) -> None:
    def reloads() -> list[str]:
        return Path("log").read_text().splitlines()

    kill = f"if grep fatal out; then touch dead; exit {status}; fi"
    words = "-follow", "-out=yaml=out", f"-reload=cat out >> log; test -e dead && exit 1; {kill}"
    release(agent, {"default.yaml": "a: good"})
    with running(*sidecar("render", 1), *words) as follower:
        wait_for_report(agent, Release=1, State="fetched")
        release(agent, {"default.yaml": "a: fatal"})
        wait_for_report(agent, Release=2 - status, State="rejected" if status else "fetched")
        assert Path("out").read_text() == "a: fatal\n"
        roll_back()
        wait_until(lambda: reloads()[-2:] == ["a: good"] * 2, lambda: str(reloads()), seconds=20)
        count = len(reloads())
        follower.send_signal(signal.SIGHUP)
        wait_until(lambda: len(reloads()) > count, "the reload for the signal")
    with running(*sidecar("render", 1), *words):  # it has a cached copy
        wait_for_report(agent, State="rejected")
        assert (set(reloads()[count:]), Path("out").read_text()) == ({"a: good"}, "a: good\n")
        Path("dead").unlink()
        wait_for_report(agent, Release=3, State="fetched")


def test_sighup_makes_render_write_the_release_again(agent: Client) -> None:
    release(agent, {"default.yaml": "a: 1"})
    log = Path("log")
    words = "-follow", "-out=yaml=out", "-reload=cat out >> log"
    with running(*sidecar("render", 1), *words) as process:
        wait_for_report(agent, Release=1)
        Path("out").write_text("edited")
        process.send_signal(signal.SIGHUP)
        wait_until(lambda: log.read_text() == "a: 1\n" * 2, log.read_text, seconds=90)
        release(agent, {"default.yaml": "a: 2"})
        wait_for_report(agent, Release=2)
    assert (process.returncode, Path("out").read_text()) == (0, "a: 2\n")


#: Listens once the file that `$GATE` names exists. Notes whether it was listed when it was stopped.
GATED = """
import os, pathlib, signal, socket, sys, time, urllib.request as http
def stop(*_):
    url = f"http://{os.environ['AGENT']}/v1/health/service/web?passing"
    pathlib.Path("listed").write_bytes(http.build_opener(http.ProxyHandler({})).open(url).read())
    sys.exit()
signal.signal(signal.SIGUSR1, stop)
pathlib.Path("started").write_text(os.environ["GATE"])
while not os.path.exists(os.environ["GATE"]):
    time.sleep(0.02)
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    listener.accept()[0].close()
"""


def gated(agent: Client, port: int) -> list[str]:
    program = "env", f"AGENT={agent.settings.address}", sys.executable, "-S", "-c", GATED, str(port)
    return [*sidecar("exec", port), "-env=GATE", "-stop-signal=USR1", "--", *program]


def wait_for_checks(agent: Client, *statuses: str) -> None:
    """Wait for the statuses of the restart check, if there is one, and of the usual check."""

    def found() -> tuple[str, ...]:
        return tuple(each["Status"] for each in agent.get("/v1/health/checks/web").json())

    wait_until(lambda: found() == statuses, lambda: f"{statuses}, not {found()}", seconds=90)


def restart(agent: Client, gate: str, grace: str) -> None:
    files = {"web/default.yaml": f"gate: {gate}"}
    terms = {"Bake": "1h", "Grace": grace}
    agent.put("/v1/release/apply", json_body={"Files": files, "Rollout": terms})
    wait_until(lambda: Path("started").read_text() == gate, "the restart", seconds=90)


def test_a_restart_leaves_discovery_and_is_no_failure_within_the_grace_time(
    agent: Client, caplog: pytest.LogCaptureFixture
) -> None:
    def status() -> str:
        services = agent.get("/v1/internal/ui/health/services").json()
        (service,) = (each for each in services if each["Name"] == "web")
        return service["Status"]

    def failures() -> list[str]:
        checks = agent.get("/v1/agent/checks").json()
        return [each["Output"] for each in checks.values() if "refused" in each["Output"]]

    def rollout() -> dict[str, str]:
        return agent.get("/v1/release/rollout/web").json()

    release(agent, {"default.yaml": "gate: ."})
    with running(*gated(agent, free_ports(1)[0])) as process:
        wait_for_report(agent, Release=1, Health="passing")
        (check_id,) = agent.get("/v1/agent/checks").json()
        session = agent.put("/v1/session/create", json_body={"Checks": [check_id]}).json()["ID"]
        last = agent.get("/v1/timeline").json()["Entries"][-1]["ID"]

        caplog.clear()
        restart(agent, "slow", grace="1h")
        assert Path("listed").read_text().strip() == "[]"
        tolerated = f"threshold: check={check_id} status=critical"
        wait_until(lambda: tolerated in caplog.text, "a failure of the usual check", seconds=90)
        wait_for_checks(agent, "critical", "passing")
        assert status() == "maintenance"
        Path("slow").touch()
        wait_for_checks(agent, "passing")
        assert rollout()["State"] == "running"
        assert agent.get(f"/v1/session/info/{session}").json()
        entries = agent.get("/v1/timeline", {"after": last, "service": "web"}).json()["Entries"]
        expected = [("maintenance", "enabled"), ("maintenance", "disabled")]
        of_health = (each for each in entries if each["Kind"] != "release")
        assert [(each["Kind"], each["Action"]) for each in of_health] == expected

        # A restart that does not end turns critical, also if the sidecar has died.
        restart(agent, "never", grace="8s")
        wait_until(failures, "a probe of the new program", seconds=90)
        process.kill()
        wait_for_checks(agent, "critical", "critical")
        assert status() == "critical"
        assert not agent.get(f"/v1/session/info/{session}").json()
        wait_until(lambda: rollout()["State"] == "failed", "the verdict", seconds=90)
        assert "since its restart" in str(rollout()["Instances"])


def test_a_new_sidecar_ends_the_restart_of_one_that_was_killed(agent: Client) -> None:
    command = gated(agent, free_ports(1)[0])
    release(agent, {"default.yaml": "gate: ."})
    with running(*command) as process:
        wait_for_report(agent, Release=1, Health="passing")
        restart(agent, "later", grace="1h")
        process.kill()
    Path("started").write_text("")
    with running(*command):
        wait_until(Path("started").read_text, "the new program", seconds=90)
        assert [each[:8] for each in agent.get("/v1/agent/checks").json()] == ["service:"]
        Path("listed").unlink()
    assert Path("listed").read_text().strip() == "[]"  # SIGTERM stops it in the same way


def worker(*flags: str) -> list[str]:
    """A program without a port, which exits if its variable is `fatal`."""
    options = ["web", "-settle=0", "-drain=0s", "-env=MODE", *flags]
    program = 'echo "$MODE" >> log; test "$MODE" != fatal && exec sleep 600'
    return [
        sys.executable,
        "-m",
        "registry",
        "appconfig",
        "exec",
        *options,
        "--",
        "sh",
        "-c",
        program,
    ]


def test_a_value_that_crashes_only_the_workers_is_rolled_back(
    agent: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    release(agent, {"default.yaml": "mode: good"})
    first, second = (worker("-register", "-service=mailer", f"-instance={it}") for it in "ab")
    with running(*first), running(*second):
        for name in "ab":
            wait_for_report(agent, Instance=name, Release=1, Health="passing")
        assert main(["release", "set", "web", "mode=fatal"]) == 3
    assert "in the service mailer" in capsys.readouterr().out
    assert Path("log").read_text().count("fatal") == 1


def test_a_rollback_skips_an_instance_whose_sidecar_was_stopped(
    agent: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    for mode in "good", "wrong":
        release(agent, {"default.yaml": f"mode: {mode}"})
    agent.put("/v1/agent/service/register", json_body={"Name": "web"})
    with running(*worker("-instance=web")):
        wait_for_report(agent, Release=2, State="applied")
    assert main(["release", "rollback", "web"]) == 0
    assert "Skipped" in capsys.readouterr().out
