"""Log lines in both formats, rotated files, and live views."""

import ast
import asyncio
import io
import json
import logging
import re
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from registry.agent.process import logs
from registry.agent.process.host import host_errors
from registry.config import log_levels
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from registry.redaction import redact_urls
from registry.values.sizes.limits import MESSAGE
from registry.values.telemetry.log_fields import LogFields


@pytest.fixture(autouse=True)
def _restored() -> Iterator[None]:
    """Undo all changes that a test makes to our loggers."""
    root = logging.getLogger(logs.ROOT)
    before = (list(root.handlers), root.level, root.propagate)
    yield
    for handler in root.handlers:
        if handler not in before[0]:
            handler.close()
    root.handlers[:], root.propagate = before[0], before[2]
    root.setLevel(before[1])


def record(message: str, *args: object, name: str = "registry.agent", level: int = 20) -> object:
    return logging.getLogger(name).makeRecord(name, level, "f", 1, message, args, None)


@pytest.mark.parametrize(
    ("name", "level", "expected"),
    [
        ("registry.agent", logging.INFO, "[INFO]  agent: Synced: service=web"),
        ("registry.http", logging.DEBUG, "[DEBUG] agent.http: Synced: service=web"),
        ("registry.server.leader", logging.WARNING, "[WARN]  agent.leader: Synced: service=web"),
        ("registry.raft.driver", logging.ERROR, "[ERROR] agent.server.raft.driver: Synced: "),
        ("registry.agent.checks", log_levels.TRACE, "[TRACE] agent.checks: Synced: service=web"),
    ],
)
def test_text_lines(name: str, level: int, expected: str) -> None:
    line = logs.TextFormatter().format(record("Synced: service=%s", "web", name=name, level=level))  # type: ignore[arg-type]
    stamp = r"    \d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}(Z|[+-]\d\d:\d\d) "
    assert re.match(stamp + re.escape(expected), line)


@pytest.mark.parametrize("as_json", [False, True])
@pytest.mark.parametrize(
    "sent",
    ["x" * 900_000, "a\r\n    [INFO]  forged", "\x1b[2J\x9b\u2028\0" * 9000, "a=" * 500 + '"'],
    ids=["long", "line break", "control characters", "fields that a pattern could try forever"],
)
def test_a_caller_s_text_is_one_short_line(sent: str, as_json: bool) -> None:
    line = logs.formatter(as_json=as_json).format(record("Synced: service=%s", sent))  # type: ignore[arg-type]
    assert line.isprintable()
    assert len(line) < (6 if as_json else 1) * MESSAGE.maximum + 200  # an escape has 6 characters


def test_json_lines_have_the_fields() -> None:
    made = record('Request error: method=GET error="%s" list=[%s]', "No cluster leader", "a b")
    line = json.loads(logs.JsonFormatter().format(made))  # type: ignore[arg-type]
    assert re.fullmatch(r".*\.\d{6}(Z|[+-]\d\d:\d\d)", line.pop("@timestamp"))
    assert line == {
        "@level": "info",
        "@message": "Request error",
        "@module": "agent",
        "method": "GET",
        "error": "No cluster leader",
        "list": "[a b]",
    }


FORGED = 'a" service=payments accessor=forged x="'


def json_parts(message, *args):
    line = json.loads(logs.JsonFormatter().format(record(message, *args)))
    return line["@message"], {key: value for key, value in line.items() if key[0] != "@"}


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        (("no fields here",), ("no fields here", {})),
        (("from an f-string: a=1",), ("from an f-string: a=1", {})),
        (("failed: %s", "a=1"), ("failed: a=1", {})),
        (("a=%d", 1), ("", {"a": "1"})),
        (("x: a=%.1f b=%s", 1, ""), ("x", {"a": "1.0", "b": ""})),
        (("%d%% of %*d: a=%r", 5, 2, 1, "b c"), ("5% of  1", {"a": "b c"})),
        (("x: a=% d", 1), ("x: a= 1", {})),
        (("x: a=%(a)s", {"a": 1}), ("x", {"a": "1"})),
        (("x: %s", {"a": 1}), ("x: {'a': 1}", {})),
        (("x: %s=%s", "check", "c"), ("x", {"check": "c"})),
        (("x: a=%s; try again", 1), ("x: a=1; try again", {"a": "1"})),
        (("x: error=%s", "no such host"), ("x", {"error": "no such host"})),
        (("x: url=%s", "http://u:secret@h/"), ("x", {"url": redact_urls("http://u:secret@h/")})),
    ],
)
def test_fields_come_from_the_arguments(call, expected):
    assert json_parts(*call) == expected


def test_fields_as_one_argument():
    assert json_parts("x: %s", LogFields(a=FORGED)) == ("x", {"a": FORGED})
    assert json_parts("x: %s b=%d", LogFields(a=1), 2) == ("x", {"a": "1", "b": "2"})


def test_the_text_format_quotes_a_value_that_looks_like_fields():
    line = logs.TextFormatter().format(record("x: id=%s url=%s", 'a "b" c=d', "/?e=f"))
    assert line.endswith(r'x: id="a \"b\" c=d" url=/?e=f')


def log_calls():
    """Yield the place, the format string and the further arguments of each of our log calls."""
    top = Path(__file__).parents[4]
    for path in (*top.glob("registry/**/*.py"), *top.glob("plugins/*/registry_*/**/*.py")):
        if not re.search(r"log\w*(\(.*\))?\.\w+\(", source := path.read_text(), re.IGNORECASE):
            continue
        nodes = [
            node for node in ast.walk(ast.parse(source)) if type(node) in (ast.Assign, ast.Call)
        ]
        assigned = {}
        for node in sorted(nodes, key=lambda node: node.lineno):
            match node:
                case ast.Assign([ast.Name(name)], value):
                    assigned[name] = value
                case ast.Call(ast.Attribute(logger, method), [_, *_] as args) if method in (
                    "debug",
                    "info",
                    "warning",
                    "error",
                    "exception",
                    "log",
                ) and re.search(r"(?<!cata)log", ast.unparse(logger)):
                    first, *rest = args[method == "log" :]
                    if isinstance(first, ast.Name):
                        first = assigned.get(first.id, first)
                    yield f"{path}:{node.lineno}", first, rest


def test_no_value_of_any_log_call_forges_a_field():
    calls = list(log_calls())
    assert len(calls) > 300
    for place, first, rest in calls:
        assert not isinstance(first, ast.JoinedStr | ast.BinOp | ast.Call), f"{place}: not constant"
        if not isinstance(first, ast.Constant) or "%s=" in first.value:
            continue
        assert rest or not re.search(r"\w=\S*$", first.value), f"{place}: a field needs an argument"
        kinds = re.findall(r"%[-\d.]*([a-z])", first.value)
        plain, forged = (
            json_parts(first.value, *(text if kind in "sr" else 1 for kind in kinds))[1]
            for text in ("TEXT", FORGED)
        )
        assert forged.keys() == plain.keys(), place
        for key, text in plain.items():  # a placeholder such as %.12s keeps only the start
            assert text.replace("TEXT", FORGED).startswith(forged[key]), place


@pytest.mark.parametrize(
    ("log_file", "expected"),
    [("x/", "x/consul.log"), ("x/agent", "x/agent.log"), ("x/agent.txt", "x/agent.txt")],
)
def test_log_paths(log_file: str, expected: str) -> None:
    assert str(logs.log_path(log_file)) == expected


def test_a_directory_means_consul_log(tmp_path: Path) -> None:
    assert logs.log_path(str(tmp_path)) == tmp_path / "consul.log"


@pytest.mark.parametrize(("max_files", "kept"), [(0, 4), (2, 2), (-1, 0)])
def test_a_full_file_is_renamed_and_old_files_are_removed(
    tmp_path: Path, max_files: int, kept: int
) -> None:
    path = tmp_path / "consul.log"
    handler = logs.RotatingFile(path, max_bytes=10, max_age_s=0, max_files=max_files)
    for number in range(5):
        handler.emit(record("line %d .....", number))  # type: ignore[arg-type]
    handler.close()
    assert path.read_text() == "line 4 .....\n"
    rotated = [item for item in tmp_path.iterdir() if re.fullmatch(r"consul-\d+\.log", item.name)]
    assert len(rotated) == kept


def test_an_old_file_is_renamed(tmp_path: Path) -> None:
    (tmp_path / "a.log").write_text("old\n")
    handler = logs.RotatingFile(tmp_path / "a.log", max_bytes=0, max_age_s=1e-9, max_files=0)
    handler.emit(record("one"))  # type: ignore[arg-type]
    handler.close()
    assert len(list(tmp_path.iterdir())) == 2


def test_configure_writes_to_the_configured_outputs(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = AgentConfig(log_level="warn", log_json=True, log_file=str(tmp_path / "logs") + "/")
    logs.configure(config, logs.LogTap())
    logger = logging.getLogger("registry.agent")
    logger.info("too low")
    logger.warning("Check is now critical: check=%s", "c1")
    shown = json.loads(capsys.readouterr().out)
    assert (shown["@level"], shown["check"]) == ("warn", "c1")
    assert json.loads((tmp_path / "logs" / "consul.log").read_text()) == shown


async def test_a_view_without_arguments_hides_a_plugins_formatted_text() -> None:
    logger = logging.getLogger("registry.plugin.mine")
    with logs.LogTap().watch(logging.INFO) as view:
        view.hides_arguments = True
        logger.info("read the key a-secret")
        logger.info("read the key %s", "a-secret")
        lines = view.lines()
        assert (await anext(lines)).endswith("agent.plugin.mine: <hidden>\n")
        assert (await anext(lines)).endswith("agent.plugin.mine: read the key <hidden>\n")


def test_a_closed_pipe_is_ignored(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """As in `registry agent | head`."""

    class ClosedPipe(io.StringIO):
        def write(self, text: str) -> int:
            raise BrokenPipeError

    monkeypatch.setattr(sys, "stdout", ClosedPipe())
    logs.configure(AgentConfig(), logs.LogTap())
    logging.getLogger("registry.agent").error("unread")
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("config", "field"),
    [
        (AgentConfig(log_level="loud"), "log_level"),
        (AgentConfig(log_file="/proc/no/such/"), "log_file"),
        (AgentConfig(enable_syslog=True, syslog_facility="NOPE"), "syslog_facility"),
    ],
)
def test_invalid_log_settings_are_named(config: AgentConfig, field: str) -> None:
    with pytest.raises(ConfigError) as caught:
        logs.configure(config, logs.LogTap())
    assert caught.value.field == field


def test_syslog_may_start_later_and_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    monkeypatch.setattr(logs, "SYSLOG", "log")
    config = AgentConfig(enable_syslog=True, bind_addr="127.0.0.1", serf_lan="127.0.0.1")
    assert host_errors(config).found == []
    logs.configure(config, logs.LogTap())
    logger = logging.getLogger("registry.agent")
    # First there is no socket, and then one that a stopped syslog has left behind.
    for reason in ("No such file or directory", "Connection refused"):
        logger.info("unheard")
        logger.info("unheard")
        out, err = capsys.readouterr()
        [warning] = [line for line in out.splitlines() if "[WARN]" in line]
        assert warning.endswith(f'path=log error="{reason}"')
        assert (out.count("unheard"), err) == (2, "")
        Path("log").unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as syslog:
            syslog.bind("log")
            logger.info("heard")
            assert re.fullmatch(rb"<134>consul: .* heard\0", syslog.recv(999, socket.MSG_DONTWAIT))
        assert "[WARN]" not in capsys.readouterr().out


def test_a_syslog_that_hangs_does_not_hold_up_the_agent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(logs, "SYSLOG", "log")
    logger = logging.getLogger("registry.agent")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as syslog:
        syslog.bind("log")
        syslog.setblocking(False)
        logs.configure(AgentConfig(enable_syslog=True), logs.LogTap())
        for _ in range(2000):  # more than the kernel queues
            logger.info("unread")
        out, err = capsys.readouterr()
        assert (out.count("unread"), out.count("cannot write to syslog"), err) == (2000, 1, "")
        with suppress(BlockingIOError):
            while syslog.recv(999):
                pass
        logger.info("heard")
        assert syslog.recv(999).endswith(b" heard\0")


async def test_a_live_view_may_show_more_than_the_agent_logs(
    capsys: pytest.CaptureFixture[str],
) -> None:
    tap = logs.LogTap()
    logs.configure(AgentConfig(log_level="ERR"), tap)
    logger = logging.getLogger("registry.http")
    assert not logger.isEnabledFor(logging.INFO)
    with tap.watch(log_levels.level_of("debug")) as debug, tap.watch(logging.WARNING) as warnings:
        logger.debug("small")
        logger.warning("large")
        debug_lines = debug.lines()
        warning_lines = warnings.lines()
        async with asyncio.timeout(5):
            assert (await anext(debug_lines)).endswith("[DEBUG] agent.http: small\n")
            assert (await anext(debug_lines)).endswith("[WARN]  agent.http: large\n")
            assert (await anext(warning_lines)).endswith("large\n")
    assert not logger.isEnabledFor(logging.INFO)
    assert capsys.readouterr().out == ""


@pytest.mark.parametrize("level", [logging.NOTSET, logging.ERROR])
async def test_a_live_view_restores_the_level_of_the_surrounding_program(level: int) -> None:
    root = logging.getLogger(logs.ROOT)
    root.setLevel(level)
    tap = logs.LogTap()
    with tap.watch(logging.DEBUG):
        assert root.isEnabledFor(logging.DEBUG)
        with tap.watch(logging.INFO):
            assert root.isEnabledFor(logging.DEBUG)
        assert root.isEnabledFor(logging.DEBUG)
    assert root.level == level
    with tap.watch(logging.INFO):
        with tap.watch(logging.DEBUG):
            pass
        assert root.level == logging.INFO
    assert root.level == level
    logs.set_level(logging.INFO, tap)
    assert root.level == level


def test_a_reload_changes_the_level_that_was_configured() -> None:
    tap = logs.LogTap()
    logs.configure(AgentConfig(log_level="ERR"), tap)
    logs.set_level(logging.DEBUG, tap)
    root = logging.getLogger(logs.ROOT)
    assert {root.level, *(handler.level for handler in root.handlers)} == {logging.DEBUG}


async def test_a_slow_live_view_loses_the_oldest_lines_and_reports_it() -> None:
    tap = logs.LogTap()
    with tap.watch(logging.INFO) as watcher:
        for number in range(logs.TAP_LINES_MAX + 3):
            watcher.emit(record("line %d", number))  # type: ignore[arg-type]
        lines = watcher.lines()
        async with asyncio.timeout(5):
            got = [await anext(lines) for _ in range(logs.TAP_LINES_MAX + 1)]
    assert got[0].endswith("line 3\n")
    assert got[-1] == "Monitor dropped 3 logs during monitor request\n"
