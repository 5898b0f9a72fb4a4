"""`agent` refuses an invalid command line or configuration with one clear line."""

from pathlib import Path

import pytest

from registry.testing.command_line import RunCommand


def refusal(cli: RunCommand, *arguments: str) -> str:
    """Return the error line with which the command has ended."""
    status, out, err = cli("agent", *arguments)
    assert status == 1, out + err
    assert "Traceback" not in out + err
    line = err.splitlines()[-1]
    assert line.startswith("==> ")
    assert err.endswith(f"{line}\n")
    return line.removeprefix("==> ")


@pytest.mark.parametrize(
    ("arguments", "line"),
    [
        pytest.param(
            ["-dev", "-bogus"],
            "flag provided but not defined: -bogus; see registry agent -h",
            id="unknown flag",
        ),
        pytest.param(
            ["-dev", "-http-port=x"],
            'invalid value "x" for flag -http-port: use a whole number; see registry agent -h',
            id="type of a flag",
        ),
        pytest.param(
            ["-dev", "-http-port=70000"],
            "command line: ports.http: invalid port 70000",
            id="port out of range",
        ),
        pytest.param(
            ["-dev", "extra"], "unexpected arguments: extra; see registry agent -h", id="argument"
        ),
        pytest.param(
            ["-dev", "-retry-interval=5"],
            'invalid value "5" for flag -retry-interval: time: missing unit in duration "5"; '
            "see registry agent -h",
            id="duration of a flag",
        ),
        pytest.param(
            ["-server"],
            "data_dir cannot be empty; set it, or give the agent -data-dir",
            id="no data directory",
        ),
        pytest.param(
            ["-bootstrap", "-bootstrap-expect=3", "-server", "-data-dir=d", "-bind=127.0.0.1"],
            "command line: 'bootstrap_expect > 0' and 'bootstrap = true' are mutually exclusive",
            id="bootstrap and bootstrap-expect",
        ),
        pytest.param(
            ["-dev", "-config-dir=/nonexistent"],
            "/nonexistent: no such file or directory",
            id="configuration directory",
        ),
    ],
)
def test_an_invalid_command_line_is_rejected(
    arguments: list[str], line: str, cli: RunCommand
) -> None:
    assert refusal(cli, *arguments) == line


@pytest.mark.parametrize(
    ("text", "line"),
    [
        pytest.param(
            '{\n "ports": {"http": 1},\n}',
            "a.json:2:22: invalid JSON: remove the comma after the last item",
            id="JSON",
        ),
        pytest.param(
            '{\n "ports": {"http": "x"}\n}',
            "a.json:2: ports.http must be a number, not a string; write it without quotes",
            id="type",
        ),
        pytest.param(
            '{"node_nam": "x"}',
            "a.json:1: invalid config key node_nam; did you mean node_name?",
            id="key",
        ),
        pytest.param(
            '{"check_update_interval": "5 minutes"}',
            'a.json:1: check_update_interval: invalid duration: "5 minutes"; '
            'write a number with ms, s, m or h, such as "10s" or "1h30m"',
            id="duration",
        ),
        pytest.param(
            '{"service": {"name": "a",\n "check": {"tcp": "x"}}}',
            "a.json:1: service: Invalid check: "
            'Interval must be > 0 for Script, HTTP, or TCP checks; add "interval": "10s"',
            id="check",
        ),
        pytest.param(
            "\xff", "a.json:1: the file is not UTF-8 text; save it as UTF-8", id="not text"
        ),
        pytest.param("[" * 100_000, "a.json: invalid JSON: nested too deeply", id="nesting"),
    ],
)
def test_an_invalid_configuration_is_rejected(
    text: str, line: str, cli: RunCommand, tmp_path: Path
) -> None:
    (tmp_path / "a.json").write_bytes(text.encode("latin-1"))
    assert refusal(cli, "-dev", "-config-file=a.json") == line
