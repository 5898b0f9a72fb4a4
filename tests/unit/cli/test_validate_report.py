"""The report of `registry validate`."""

import json
import os
import pty
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from registry.config.loader import load_config
from registry.testing.command_line import RunCommand
from support.access.authorities import FileAuthority

AGENT = {"data_dir": "data", "bind_addr": "127.0.0.1"}
OF_CONSUL = """data_dir = "data"
bind_addr = "127.0.0.1"
ui = true
connect { enabled = true }
peering { enabled = false }
"""
DEFINITIONS = """{"service": {"name": "a_b"},
"watches": [{"type": "nodes", "args": ["true"]}]}"""


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "d").mkdir()
    (tmp_path / "d" / "a.hcl").write_text(OF_CONSUL)
    (tmp_path / "d" / "b.json").write_text(DEFINITIONS)
    return tmp_path / "d"


@pytest.mark.usefixtures("directory")
def test_each_key_and_definition_has_a_verdict_and_a_place(cli: RunCommand) -> None:
    assert cli("validate", "d").out.splitlines() == [
        "Works:",
        "  d/a.hcl",
        "    data_dir (line 1), bind_addr (line 2), ui (line 3), peering.enabled (line 5)",
        "  d/b.json",
        "    service a_b (line 1), watch nodes (line 2)",
        "",
        "No effect:",
        "  d/a.hcl:4  connect.enabled: there is no service mesh",
        "",
        "Warnings:",
        "  d/b.json:1  service name 'a_b' may not be found in DNS: some resolvers refuse characters"
        " other than letters, digits and dashes",
        "",
        "Summary: 6 working, 1 without effect, 1 with a warning",
        "Configuration is valid!",
    ]
    assert cli("validate", "-quiet", "d") == (0, "", "")


def test_errors_of_all_steps_hide_neither_each_other_nor_the_rest(
    cli: RunCommand, directory: Path
) -> None:
    (directory / "c.hcl").write_text(
        'check { name = "script" args = ["true"] interval = "1s" }\n'
        'checks = [{ name = "orphan" ttl = "1s" service_id = "none" }]\n'
        "auto_config { enabled = true }\n"
        "nonsense = 1\n"
    )
    done = cli("validate", "d")
    others, _, failures = done.out.partition("Will fail:\n")
    assert [line.split()[0] for line in failures.splitlines()[:4]] == [
        f"d/c.hcl:{line}" for line in (1, 2, 3, 4)
    ]
    assert "connect.enabled" in others
    assert "d/c.hcl" not in others
    assert (done.status, done.err.splitlines()[0]) == (1, "Config validation failed: 4 errors")
    assert cli("validate", "-quiet", "d") == (1, "", done.err)


def test_a_broken_rule_does_not_hide_the_other_findings(cli: RunCommand, directory: Path) -> None:
    (directory / "c.hcl").write_text(
        'protocol = 9\ncheck { id = "c" args = ["true"] interval = "1s" }'
    )
    out = cli("validate", "d").out
    assert out.endswith("1 without effect, 1 with a warning, 2 failing\n")


@pytest.mark.parametrize(
    ("keys", "named"),
    [
        ({"ca_file": "/none/a", "cert_file": "/none/b", "key_file": "/none/c"}, 3),
        ({"tls": {"https": {"ca_path": "/none"}}}, 1),
        ({"bind_addr": "192.0.2.1", "pid_file": "/none/pid", "ui_dir": "/none"}, 3),
    ],
)
def test_what_this_host_lacks_is_named_but_valid(
    cli: RunCommand, tmp_path: Path, keys: dict[str, Any], named: int
) -> None:
    (tmp_path / "a.json").write_text(json.dumps(AGENT | keys))
    done = cli("validate", "a.json")
    assert (done.status, done.err) == (0, "")
    assert done.out.endswith(f"{named} failing on this host\nConfiguration is valid!\n")
    assert done.out.partition("Will fail on this host:")[2].count("a.json:1") == named


@pytest.mark.parametrize("verifies_name", [True, False])
def test_only_a_certificate_that_was_read_is_blamed(
    cli: RunCommand, tmp_path: Path, verifies_name: bool
) -> None:
    files = FileAuthority(tmp_path).issue("other")
    tls = files | {"verify_incoming": True, "verify_server_hostname": verifies_name}
    (tmp_path / "a.json").write_text(json.dumps(AGENT | {"server": True} | tls))
    assert "cert_file is not for server.dc1.consul" in cli("validate", "a.json").out
    Path(files["cert_file"]).unlink()
    out = cli("validate", "a.json").out
    assert f"cannot read {files['cert_file']}: no such file" in out
    assert "is not for" not in out


@pytest.mark.parametrize("fault", ["syntax", "dangling link"])
def test_settings_are_judged_only_if_all_files_can_be_read(
    cli: RunCommand, directory: Path, fault: str
) -> None:
    (directory / "c.json").write_text('{"acl": {"default_policy": "deny"}, "prot": 1}')
    assert "access control is off" in cli("validate", "d").out
    if fault == "syntax":
        (directory / "e.json").write_text('{"acl": {"enabled": true},}')
    else:
        (directory / "e.json").symlink_to("elsewhere")
    out = cli("validate", "d").out
    assert [each for each in ("access control is off", "bind_addr") if each in out] == []
    assert all(each in out for each in ("d/e.json", "invalid config key prot", "service a_b"))


def test_the_warning_of_a_rule_has_the_line_of_its_key(cli: RunCommand, directory: Path) -> None:
    (directory / "c.hcl").write_text("server = true\nbootstrap_expect = 1")
    assert "d/c.hcl:2   BootstrapExpect is set to 1" in cli("validate", "d").out


def test_a_file_that_is_there_but_unusable_is_invalid(cli: RunCommand, tmp_path: Path) -> None:
    (tmp_path / "a.json").write_text(json.dumps(AGENT | {"ca_file": "a.json"}))
    assert "no certificates in PEM form" in cli("validate", "a.json").err


@pytest.mark.parametrize(
    ("text", "path", "status"),
    [
        pytest.param("xds { update_max_per_second = 1 }", "d/a.hcl", 0, id="some keys"),
        pytest.param("xds { update_max_per_second = 1 }", "d", 1, id="a directory"),
        pytest.param("server = true", "d/a.hcl", 1, id="an agent"),
    ],
)
def test_only_a_part_needs_no_data_dir(
    cli: RunCommand, directory: Path, text: str, path: str, status: int
) -> None:
    (directory / "a.hcl").write_text(text)
    done = cli("validate", path)
    assert (done.status, "data_dir" in done.out) == (status, bool(status))


def test_json_has_the_findings_and_the_warnings_of_the_agent(
    cli: RunCommand, directory: Path
) -> None:
    facts = json.loads(cli("validate", "-format=json", str(directory)).out)
    assert {
        "Verdict": "works",
        "File": str(directory / "a.hcl"),
        "Line": 3,
        "Key": "ui",
        "Reason": "",
    } in facts["Findings"]
    assert len(facts["Findings"]) == 8
    assert facts["Warnings"] == list(load_config([f"-config-dir={directory}"]).warnings)


def test_a_terminal_gets_colours_and_the_report_of_a_faultless_file(tmp_path: Path) -> None:
    (tmp_path / "a.json").write_text(json.dumps(AGENT))
    ours, theirs = pty.openpty()
    with open(ours, "rb", buffering=0) as screen, open(theirs, "wb") as terminal:
        subprocess.run(
            [sys.executable, "-m", "registry", "validate", tmp_path],
            stdout=terminal,
            env={name: value for name, value in os.environ.items() if name != "NO_COLOR"},
            check=True,
            timeout=120,
        )
        assert screen.readline() == b"\033[1;32mWorks:\033[0m\r\n"


@pytest.mark.parametrize("text", ["Bogus ==", "Nope == 2"])
def test_a_watch_with_an_invalid_filter_has_no_effect(
    cli: RunCommand, tmp_path: Path, text: str
) -> None:
    watches = [{"type": "checks", "filter": each, "args": ["true"]} for each in ("Node == a", text)]
    (tmp_path / "w.json").write_text(json.dumps({"watches": watches}, indent=1))
    report = cli("validate", "w.json").out
    assert f'w.json:10  watch checks: invalid filter "{text}"' in report
    assert "Summary: 1 working, 1 without effect\n" in report


def test_an_https_port_without_a_certificate_is_reported(cli: RunCommand, tmp_path: Path) -> None:
    (tmp_path / "a.json").write_text(json.dumps({**AGENT, "ports": {"https": 8501}}))
    assert "a.json:1  ports.https: HTTPS refuses every connection" in cli("validate", "a.json").out


@pytest.mark.parametrize("value", ["SEC-4711", '["a" "SEC-4711"]', "12345678-4711-4711"])
def test_a_syntax_error_does_not_show_a_value(cli: RunCommand, tmp_path: Path, value: str) -> None:
    (tmp_path / "a.hcl").write_text(f"acl {{ tokens {{ agent = {value} }} }}")
    outcome = cli("validate", "a.hcl")
    assert "invalid HCL" in outcome.err
    assert "4711" not in outcome.out + outcome.err
