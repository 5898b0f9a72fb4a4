"""Starting, stopping, killing and restarting programs, and following the configuration."""

import json
import os
import re
import shlex
import signal
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from unittest.mock import Mock
from urllib.parse import parse_qs, urlsplit

import pytest

from registry.cli.appconfig import instance as instance_module
from registry.cli.appconfig import options, sidecar
from registry.cli.appconfig import restarts as restarts_module
from registry.cli.appconfig.restarts import Restarts
from registry.cli.appconfig.source import AgentSource
from registry.cli.appconfig.supervisor import Changed, Event, Events, Signalled, Supervisor
from registry.cli.appconfig.variables import VariableRules
from registry.cli.command import Invocation
from registry.cli.main import main
from registry.cli.table import load
from registry.client import ApiError, Client, Settings
from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from registry.values.text.goflags import parse_flags

#: Writes its variable and process id to the log, then waits; exits with 7 on SIGTERM.
OBEYS = """
trap 'echo usr1 >> "$LOG"' USR1
trap 'exit 7' TERM
echo "$NAME $$" >> "$LOG"
while :; do sleep 0.02; done
"""
STUBBORN = """
trap '' TERM
echo "$NAME $$" >> "$LOG"
while :; do sleep 0.02; done
"""


class Run:
    """A supervisor in a thread.

    It cannot set signal handlers there, so tests send signals as events.
    """

    def __init__(self, tmp_path: Path, script: str, *, grace_s: float = 20.0) -> None:
        self.log = tmp_path / "log"
        self.log.touch()
        self.events: Events = Events()
        self.said: list[str] = []
        self.status: int | None = None
        self._sending = threading.Lock()
        base = {"PATH": os.environ["PATH"], "LOG": str(self.log)}
        words = ["/bin/sh", "-c", script]
        self._supervisor = Supervisor(words, self.events, base=base, grace_s=grace_s, say=self._say)
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        self.status = self._supervisor._supervise(Changed({"NAME": "one"}))

    def _say(self, text: str) -> None:
        with self._sending:
            self.said.append(text)

    def send_together(self, *events: Event) -> None:
        """Queue all events before the grace period of a restart begins, which follows its line."""
        with self._sending:
            for event in events:
                self.events.put(event)

    def lines(self, count: int) -> list[str]:
        wait_until(lambda: len(self.log.read_text().splitlines()) >= count, f"{count} lines")
        return [line.split()[0] for line in self.log.read_text().splitlines()]

    def pids(self) -> list[int]:
        return [int(line.split()[1]) for line in self.log.read_text().splitlines()]

    def end(self) -> int:
        self._thread.join(20)
        assert self.status is not None
        return self.status


@pytest.mark.parametrize(
    ("script", "status"), [("exit 0", 0), ("exit 3", 3), ("kill -9 $$", 137)], ids=["0", "3", "9"]
)
def test_run_returns_the_exit_status_of_the_program(
    tmp_path: Path, script: str, status: int
) -> None:
    assert Run(tmp_path, script).end() == status


def test_a_changed_configuration_restarts_the_program(tmp_path: Path) -> None:
    run = Run(tmp_path, OBEYS)
    assert run.lines(1) == ["one"]
    run.events.put(Changed({"NAME": "one"}))  # unchanged
    run.events.put(Changed({"NAME": "two"}))
    assert run.lines(2) == ["one", "two"]
    run.events.put(Signalled(signal.SIGUSR1))
    assert run.lines(3) == ["one", "two", "usr1"]
    run.events.put(Signalled(signal.SIGTERM))
    assert run.end() == 7
    assert run.said == ["the configuration has changed, restarting the program"]


def test_new_files_restart_a_program_that_has_no_reload_signal(tmp_path: Path) -> None:
    run = Run(tmp_path, OBEYS)
    run.lines(1)
    run.events.put(Changed({"NAME": "one"}, has_new_files=True))
    assert run.lines(2) == ["one", "one"]
    run.events.put(Signalled(signal.SIGTERM))
    assert run.end() == 7


def test_a_program_that_does_not_end_is_killed(tmp_path: Path) -> None:
    run = Run(tmp_path, STUBBORN, grace_s=0.1)
    run.lines(1)
    # The second comes while the program is being stopped: the last configuration is used.
    run.send_together(Changed({"NAME": "two"}), Changed({"NAME": "three"}))
    assert run.lines(2) == ["one", "three"]
    assert run.said[-1] == "the program did not end within 0.1 s and is killed"
    first, second = run.pids()
    with pytest.raises(ProcessLookupError):
        os.kill(first, 0)
    os.kill(second, signal.SIGKILL)
    assert run.end() == 137


def test_a_signal_during_a_restart_ends_the_program(tmp_path: Path) -> None:
    run = Run(tmp_path, STUBBORN, grace_s=0.3)
    run.lines(1)
    run.send_together(Changed({"NAME": "two"}), Signalled(signal.SIGTERM))
    assert run.end() == 137
    assert run.lines(1) == ["one"]


def test_an_unreachable_agent_delays_no_restart() -> None:
    client = Client(Settings(address=f"127.0.0.1:{free_ports(1)[0]}"))
    service = instance_module.Registration(name="web", port=80, interval_ns=5 * 10**9)
    instance = instance_module.Instance(
        lambda: client, "web", [], "web-1", "", service, follows=True
    )
    instance.register()
    may_stop = threading.Event()
    restarts = Restarts(instance, drain_s=3600, say=lambda _: None)
    restarts.leave(may_stop.set, is_final=False)
    assert may_stop.wait(60)
    restarts.leave(may_stop.set, is_final=True)  # ends the retries


def test_signals_reach_the_program(tmp_path: Path) -> None:
    """In the main thread, the supervisor installs signal handlers and restores them."""
    before = signal.getsignal(signal.SIGTERM)
    log = tmp_path / "log"
    log.touch()

    def tell() -> None:
        wait_until(lambda: log.read_text() != "", "a program that runs")
        os.kill(os.getpid(), signal.SIGTERM)

    telling = threading.Thread(target=tell, daemon=True)
    telling.start()
    base = {"PATH": os.environ["PATH"], "LOG": str(log)}
    supervisor = Supervisor(
        ["/bin/sh", "-c", OBEYS], Events(), base=base, grace_s=20.0, say=lambda text: None
    )
    assert supervisor.run(Changed({"NAME": "x"})) == 7
    assert signal.getsignal(signal.SIGTERM) is before


# Following the configuration, and the commands


class Answers(BaseHTTPRequestHandler):
    """Sends the server's prepared responses in turn, then closes connections without a response."""

    def do_GET(self) -> None:
        server: Any = self.server
        server.asked.append((self.path, self.headers.get("If-None-Match")))
        if not (answer := server.answers and server.answers.pop(0)):
            self.close_connection = True
            return
        status, index, etag, text = answer
        self.send_response(status)
        self.send_header("X-Consul-Index", str(index))
        self.send_header("X-Registry-Release", str(index if server.sends_release else 1))
        for header in server.headers.items():
            self.send_header(*header)
        if etag:
            self.send_header("ETag", etag)
        body = text.encode() if status != 304 else b""
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments: Any) -> None:
        pass


@pytest.fixture
def cache(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    directory = tmp_path_factory.mktemp("cache")
    monkeypatch.setenv("REGISTRY_CACHE_DIR", str(directory))
    return directory


@pytest.fixture
def server(cache: Path) -> Iterator[Any]:
    server: Any = HTTPServer(("127.0.0.1", 0), Answers)
    server.answers = []
    server.asked = []
    server.headers = {}
    server.sends_release = False
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
    thread.start()
    yield server
    server.shutdown()
    thread.join()
    server.server_close()


def flags(server: Any, *words: str) -> list[str]:
    return ["web", f"-http-addr=127.0.0.1:{server.server_port}", *words]


def run(server: Any, name: str, *words: str) -> int:
    return main(["appconfig", name, *flags(server, *words)])


def arguments(server: Any, *words: str) -> Invocation:
    command = load("appconfig exec")
    parsed = parse_flags(command.all_flags, flags(server, *words), anywhere=True)
    return Invocation(command, parsed, parsed.arguments)


def taken(events: SimpleQueue[Any]) -> Mapping[str, str]:
    event = events.get(timeout=20)
    assert isinstance(event, Changed)
    return event.variables


@contextmanager
def following(server: Any) -> Iterator[tuple[Events, Mock]]:
    """Follow the variable A after its first value, 1. Yields the changes and the reporter."""
    call = arguments(server)
    events = Events()
    reporter = Mock(instance_module.Reporter)
    target = options.target_of(call, VariableRules(["A"], "", {}), print, starts_program=True)
    source = AgentSource(call.client, "web", target.parts, print)
    follower = sidecar.Sidecar(source, target, None, reporter, print)
    assert follower.start(0, survives_rejection=False).variables == {"A": "1"}
    thread = threading.Thread(target=follower.follow, args=(0.001, events.put), daemon=True)
    thread.start()
    try:
        yield events, reporter
    finally:
        follower.ended.set()
        thread.join(20)
    assert not thread.is_alive()


def test_follow_reports_stable_changes(
    server: Any, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    # longer than the test, so that it does not retry
    monkeypatch.setattr(sidecar, "retry_pause_s", lambda *_, **__: 60.0)
    server.answers = [
        (200, 5, "a", '{"A":"1"}'),
        (304, 6, "a", ""),  # a higher index without a change
        (200, 7, "b", '{"A":"2"}'),
        (200, 8, "c", '{"A":"3 4"}'),  # another change before the configuration was stable
        (304, 8, "c", ""),
        (422, 9, "", "a (c/a) refers to ${b}, which does not exist"),
        (422, 10, "", "a (c/a) refers to ${b}, which does not exist"),
        (200, 3, "d", '{"A":"5"}'),  # a lower index: the state was replaced
        (304, 3, "d", ""),
    ]
    with following(server) as (events, reports):
        assert taken(events) == {"A": "3 4"}
        assert taken(events) == {"A": "5"}
        wait_until(lambda: len(server.asked) == 10, "a request that fails")
    asked = [
        (query.get("index"), known)
        for query, known in ((parse_qs(urlsplit(path).query), tag) for path, tag in server.asked)
    ]
    assert asked == [
        (None, None),
        (["5"], "a"),
        (["6"], "a"),
        (None, "b"),
        (None, "c"),
        (["8"], "c"),
        (["9"], "c"),
        (["10"], "c"),
        (None, "d"),
        (["3"], "d"),
    ]
    assert reports.rejects.call_args.args[0] == "invalid"
    said = capsys.readouterr().out
    assert "Remote end" in said
    assert said.count("which does not exist") == 1


@pytest.mark.parametrize("is_change", [True, False], ids=["service", "job"])
def test_an_exit_with_0_rejects_a_canary_after_a_change(is_change: bool) -> None:
    events: Events = SimpleQueue()
    canary = Changed({"S": "0"}, release=2, is_canary=True)
    rejects = Mock(side_effect=lambda *_: events.put(Signalled(signal.SIGTERM)))
    words = ["sh", "-c", "exec sleep $S"]
    supervisor = Supervisor(
        words, events, base=os.environ, grace_s=5, say=print, on_failure=rejects
    )
    if is_change:
        events.put(canary)
    assert supervisor.run(Changed({"S": "600"}) if is_change else canary) == 0
    assert rejects.called == is_change


def test_a_change_is_not_lost_if_the_agent_fails_while_it_settles(server: Any) -> None:
    server.answers = [(200, 5, "a", '{"A":"1"}'), (200, 6, "b", '{"A":"2"}'), (400, 6, "", "")]
    server.answers += [(304, 6, "b", "")] * 2
    with following(server) as (events, _):
        assert taken(events) == {"A": "2"}
    assert "index" not in server.asked[3][0]


def test_all_files_are_of_one_release(server: Any, tmp_path: Path) -> None:
    server.answers = [(200, 5, "a", "5"), (200, 6, "b", "6"), (200, 6, "c", "6"), (304, 6, "b", "")]
    server.sends_release = True
    assert run(server, "render", f"-file=a={tmp_path}/a", f"-file=b={tmp_path}/b") == 0
    assert [each.read_text() for each in tmp_path.iterdir()] == ["6", "6"]


AWAY = (500, 0, "", "No cluster leader")
DENIED = (403, 0, "", "Permission denied")
SECRETS = {"X-Registry-Secrets": "true"}
CANARY = {"X-Registry-Canary": "true"}


def test_it_waits_for_the_agent(server: Any) -> None:
    server.answers = [None, AWAY, (200, 5, "a", '{"A":"6"}')]
    assert run(server, "exec", "-once", "-env=A", "--", "sh", "-c", "exit $A") == 6


@pytest.mark.parametrize(("wait", "status"), [("-wait=1h", 6), ("-wait=0", 1)])
def test_it_waits_for_the_first_release(
    server: Any, capsys: pytest.CaptureFixture[str], wait: str, status: int
) -> None:
    missing = 404, 3, "", "there is no configuration for web"
    server.answers = [missing, missing, (200, 5, "a", '{"A":"6"}')]
    assert run(server, "exec", "-once", wait, "-env=A", "--", "sh", "-c", "exit $A") == status
    assert capsys.readouterr().err.count("there is no configuration for web") == 1
    assert all("index=3" in path for path, _ in server.asked[1:])


@pytest.mark.parametrize(
    ("flag", "answer", "headers", "statuses"),
    [
        ("-cache=plain", (200, 6, "b", '{"A":"6"}'), {}, [6, 6]),
        ("-cache=off", (200, 6, "b", '{"A":"6"}'), {}, [6, 1]),
        ("-cache=plain", (200, 6, "b", '{"A":"6"}'), SECRETS, [6, 1]),
        ("-cache=secrets", (200, 6, "b", '{"A":"6"}'), SECRETS, [6, 6]),
        ("-cache=plain", (200, 6, "b", '{"A":"6"}'), CANARY, [6, 5]),
        ("-check=test $A = 5", (200, 6, "b", '{"A":"6"}'), {}, [5, 5]),
        ("-cache=plain", (200, 6, "b", r'{"A":"\u0000"}'), {}, [5, 5]),
        ("-cache=plain", (200, 6, "b", json.dumps({"A": "6" * 2**17})), {}, [5, 5]),
        ("-cache=plain", DENIED, {}, [1, 1]),
    ],
    ids=["newest", "off", "secrets", "asked", "canary", "check", "zero", "long", "denied"],
)
def test_what_starts_after_an_answer_and_then_without_the_agent(
    server: Any, flag: str, answer: object, headers: dict[str, str], statuses: list[int]
) -> None:
    start = partial(
        run, server, "exec", "-once", "-wait=0", "-env=A", flag, "--", "sh", "-c", "exit $A"
    )
    server.answers = [(200, 5, "a", '{"A":"5"}'), answer]
    assert start() == 5
    server.headers = headers
    assert [start(), start()] == statuses


def test_a_new_container_starts_from_the_result_on_its_volume(server: Any) -> None:
    program = ["-once", "-profile=prod", "-wait=0", "-env=A", "--", "sh", "-c", "exit $A"]
    server.answers = [(200, 5, "a", '{"A":"5"}')]
    assert run(server, "exec", *program) == 5
    moved = ["-http-addr=127.0.0.1:1", "-instance=web-2", "-node=other", "-token=new"]
    assert main(["appconfig", "exec", "web", *moved, *program]) == 1  # perhaps another cluster
    moved.append("-cache-any-agent")
    assert main(["appconfig", "exec", "web", *moved, *program]) == 5
    assert main(["appconfig", "exec", "mail", *moved, *program]) == 1


def test_the_copy_of_an_instances_profiles_serves_only_that_instance(server: Any) -> None:
    program = ["-once", "-wait=0", "-env=A", "--", "sh", "-c", "exit $A"]
    server.answers = [(200, 5, "a", '{"A":"5"}')]
    assert run(server, "exec", "-instance=web-1", *program) == 5
    offline = ["appconfig", "exec", "web", "-http-addr=127.0.0.1:1", "-cache-any-agent"]
    assert main([*offline, "-instance=web-1", *program]) == 5
    assert main([*offline, "-instance=web-2", *program]) == 1
    assert main([*offline, *program]) == 1


def test_an_upgraded_command_starts_from_the_copy_of_0_11(cache: Path, tmp_path: Path) -> None:
    copy = cache / "efcf8d4ee096dd1b9ad97ff9749f0879.json"
    copy.write_text('{"bodies":["e30=","eyJBIjoiNSJ9"],"release":1}')
    copy.chmod(0o600)
    words = ["appconfig", "exec", "web", "-http-addr=127.0.0.1:1", "-once", "-wait=0", "-env=A"]
    words.append(f"-out={tmp_path / 'out'}")
    assert main([*words, "--", "sh", "-c", "exit $A"]) == 5
    assert main([*words, "-expand", "--", "sh", "-c", "exit $A"]) == 1


def test_the_last_good_result_is_private(server: Any, cache: Path) -> None:
    start = partial(run, server, "exec", "-once", "-wait=0")
    server.answers = [(200, 5, "a", "{}")]
    assert [start("--", "true"), start("--", "true"), start("-profile=other", "--", "true")] == [
        0,
        0,
        1,
    ]
    (file,) = cache.iterdir()
    assert file.stat().st_mode & 0o777 == 0o600
    file.chmod(0o666)
    assert start("--", "true") == 1
    file.chmod(0o600)
    file.write_text("{")
    assert start("--", "true") == 1


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ([], ""),
        (["-env=DB_*,http_proxy"], "DB_HOST http_proxy"),
        (["-env=DB_USER", "-env=DB_OPTS"], "DB_OPTS DB_USER"),
        (["-env=DB_*", "-env-prefix=X_"], "DB_HOST X_BASH_ENV X_NEW_HOOK X_http_proxy"),
    ],
    ids=["none", "patterns", "names", "prefix"],
)
def test_the_host_says_which_variables_a_release_sets(
    server: Any,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    words: list[str],
    expected: str,
) -> None:
    names = ["DB_HOST", "DB_USER", "DB_OPTS", "DB_USER=x", "BASH_ENV", "NEW_HOOK", "http_proxy"]
    server.answers = [(200, 5, "a", json.dumps(dict.fromkeys(names, "released")))]
    monkeypatch.delenv("http_proxy", raising=False)
    monkeypatch.setenv("DB_USER", "host")
    for name in ("REGISTRY_HTTP_TOKEN", "CONSUL_HTTP_TOKEN", "CONSUL_HTTP_AUTH", "CONSUL_TOKEN"):
        monkeypatch.setenv(name, "user:hunter2")
    assert run(server, "exec", "-once", "-check=env", *words, "--", "env") == 0
    out, err = capfd.readouterr()
    for printed in (out, err):  # by the program, and by the check
        assert sorted(re.findall("(?m)^(.*)=released$", printed)) == expected.split()
        assert ("DB_USER=host" in printed) == ("DB_USER" not in expected)
    assert "hunter2" not in out + err
    left_out = ", ".join(re.findall(r"left out \(.*\): (.*)", err)).split(", ")
    assert {*left_out} == {*names} - {*expected.replace("X_", "").split()}


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("exec -env=* true", "use -env-prefix"),
        ("exec -env=B* true", "such as DB_*"),
        ("exec -env=*_* true", "such as APP_"),
        ("exec -env=LD_* true", "can run code"),
        ("exec -env-prefix=L true", "such as APP_"),
        ("exec -env-prefix=npm_config_ true", "can run code"),
        ("exec -reload-signal=HUP -- true", "needs -out or -file"),
        ("exec -register -- true", "needs -port or -health"),
        ("exec -register -instance=a -- true", "give only -instance=ID"),
        ("render -follow", "needs -out or -file"),
        ("render -follow -file=a", "NAME=PATH"),
        ("render -out=a -file=b=a", "a path of its own"),
        ("render -out=- -follow", "a path of its own"),
        ("render -out=/dev/stdout -follow", "a path of its own"),
        ("render -out=a -check=true", "would see the old files"),
        ("render -out=/no/such/a", "/no/such does not exist"),
    ],
)
def test_wrong_flags(
    server: Any, capsys: pytest.CaptureFixture[str], line: str, advice: str
) -> None:
    assert run(server, *line.split()) == 1
    assert advice in capsys.readouterr().err


@pytest.mark.parametrize(
    ("word", "reason"),
    [
        ("-check=grep old {}/a", "the check command failed with status 1"),
        ("-check=sleep 600 # {}", "the check command did not end within 0.01 s"),
        ("-file=c=sub", "is not a regular file"),
    ],
    ids=["fails", "hangs", "cannot write"],
)
def test_a_failure_changes_no_file(
    server: Any,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    word: str,
    reason: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("sub").mkdir()
    Path("a").write_text("old")
    server.answers = [(200, 5, "a", "new")] * 3
    timeout = "-command-timeout=10ms" if "sleep" in word else "-command-timeout=1h"
    assert run(server, "render", "-file=a=a", "-file=b=sub/b", timeout, word) == 1
    assert reason in capsys.readouterr().err
    assert (sorted(map(str, Path().rglob("*"))), Path("a").read_text()) == (["a", "sub"], "old")


def test_the_words_after_the_dashes_belong_to_the_program(server: Any) -> None:
    server.answers = [(200, 5, "a", "{}")]
    program = ["sh", "-c", 'test "$*" = "-h -once -- y" && exit 7', "sh", "-h", "-once", "--", "y"]
    assert run(server, "exec", "-once", "--", *program) == 7
    assert server.asked[0][0].startswith("/v1/appconfig/web?")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("render", "Missing APP argument"),
        ("render web shop", "Too many arguments"),
        ("exec web", "Missing program"),
        ("exec web ./server", "Missing program"),
        ("exec -- ./server 8080", "Give one APP argument before --"),
        ("exec web shop -- ./server", "Give one APP argument before --"),
    ],
)
def test_a_command_line_without_one_application_or_a_program_is_refused(
    words: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["appconfig", *words.split()]) == 1
    assert message in capsys.readouterr().err


def test_options(server: Any, capsys: pytest.CaptureFixture[str]) -> None:
    given = arguments(server, "-grace=1.5m", "--settle=0", "-stop-signal=int", "-once")
    assert [given[name] for name in ("grace", "settle", "stop-signal")] == [90e9, 0, 2]
    for wrong in ("-grace=soon", "-stop-signal=NONE"):
        assert run(server, "exec", wrong, "--", "true") == 1
    assert "expected a signal such as TERM" in capsys.readouterr().err


def test_exec(server: Any, tmp_path: Path) -> None:
    out = tmp_path / "out.json"
    code = "import json, os, sys; json.dump(dict(os.environ), open(sys.argv[1], 'w')); sys.exit(4)"
    server.answers = [(200, 5, "a", '{"A":"x y","B":""}')] * 2
    words = [sys.executable, "-c", code, str(out)]
    assert run(server, "exec", "-once", "-env=A,B", "--", *words) == 4
    assert json.loads(out.read_text()).items() >= {"A": "x y", "B": "", **os.environ}.items()
    assert run(server, "exec", "-once", "-env=A,B", "-pristine", "--", *words) == 4
    alone = json.loads(out.read_text())
    assert {"A", "B"} <= alone.keys()
    assert "HOME" not in alone


@pytest.mark.parametrize(
    ("words", "status"),
    [(["--", "/no/such/program"], 127), (["--", "/"], 126), ([], 1)],
    ids=["not there", "not a program", "none"],
)
def test_programs_that_cannot_be_run(server: Any, words: list[str], status: int) -> None:
    server.answers = [(200, 5, "a", "{}")]
    assert run(server, "exec", "-once", *words) == status


def test_render(server: Any, tmp_path: Path, capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    server.answers = [(200, 5, "a", '{"a":"ü"}')] * 2
    assert run(server, "render", "-flat", "-instance=i", "-masked", "-profile=prod") == 0
    assert capfdbinary.readouterr().out == '{"a":"ü"}\n'.encode()
    assert "flat=&format=json&instance=i&masked=&profile=prod&report=false" in server.asked[0][0]
    file = tmp_path / "web.json"
    file.write_text("old")
    assert run(server, "render", f"-out={file}") == 0
    assert file.read_text() == '{"a":"ü"}\n'
    assert file.stat().st_mode & 0o777 == 0o600
    assert [each.name for each in tmp_path.iterdir()] == ["web.json"]


@pytest.mark.parametrize(
    ("name", "sent", "printed"),
    [
        ("json", r'["\u003chidden\u003e\u0026"]', '["<hidden>&"]'),
        ("json", r'["\\u003c\\\u003c\u0000"]', r'["\\u003c\\<\u0000"]'),
        ("env", r"A='\u003c'", r"A='\u003c'"),
    ],
    ids=["escapes for HTML", "other escapes", "not JSON"],
)
def test_render_prints_json_without_escapes_for_html(
    server: Any, capfd: pytest.CaptureFixture[str], name: str, sent: str, printed: str
) -> None:
    server.answers = [(200, 5, "a", sent)]
    assert run(server, "render", "-masked", f"-format={name}") == 0
    assert capfd.readouterr().out == f"{printed}\n"


@pytest.mark.parametrize("is_known", [True, False])
def test_a_report_is_repeated_also_after_a_refusal(
    monkeypatch: pytest.MonkeyPatch, is_known: bool
) -> None:
    def send(report: object) -> bool:
        sent.append(report)
        if len(sent) == 2:
            raise ApiError(403, "Permission denied")
        if len(sent) == 3:
            reporter.close()
        return is_known

    sent: list[object] = []
    said: list[str] = []
    monkeypatch.setattr(instance_module, "REPEAT_S", 0)
    reporter = instance_module.Reporter(send, said.append)
    reporter.runs(Changed({}, 7, "d"))
    reporter.run()
    assert sent == [instance_module.Report(7, "d")] * 3
    assert ["no part in rollouts" in each for each in said] == [True] * (not is_known)


def test_children_that_ignore_sigterm_end_with_the_program(tmp_path: Path) -> None:
    child = """trap '' TERM; echo "$NAME $$" >> "$LOG"; exec sleep 60"""
    run = Run(tmp_path, f"sh -c {shlex.quote(child)} & wait", grace_s=0.2)
    run.lines(1)
    run.events.put(Changed({"NAME": "two"}))
    run.lines(2)
    run.events.put(Signalled(signal.SIGTERM))
    run.end()
    for pid in run.pids():
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)


@pytest.mark.parametrize(("status", "is_repeated"), [(503, True), (403, False)])
def test_the_start_of_anothers_service_is_reported_again_after_an_outage(
    status: int, is_repeated: bool
) -> None:
    instance = Mock(id="web-1", node="", is_guest=True, follows=True)
    instance.client.delete.side_effect = ApiError(status, "")
    restarts = Restarts(instance, drain_s=0, say=pytest.fail)
    pause_s = restarts._send_as_guest(restarts_module._Phase.STARTING, 0)
    assert (pause_s is not None) == is_repeated
