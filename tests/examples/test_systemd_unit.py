"""The unit in examples/deploy/systemd, as systemd's own tools judge it."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from registry.agent.process.watchdog import LEAVING_S, REACTION_S
from registry.cli.init.cluster import CONFIG_DIR, DATA_DIR

ROOT = Path(__file__).resolve().parents[2]
UNIT = (ROOT / "examples/deploy/systemd/registry.service").read_text()
DROP_INS = re.findall(r"```ini\n(.*?)```", (ROOT / "registry/docs/install.md").read_text(), re.S)

#: Of 100. Without its sandbox, the unit has more than 90.
EXPOSURE_MAX = 20


def analyze(directory: Path, drop_in: str, *words: str) -> subprocess.CompletedProcess[str]:
    if shutil.which("systemd-analyze") is None:
        pytest.skip("no `systemd-analyze` program (Debian package systemd)")
    unit = directory / "registry.service"
    # systemd requires that the program exists.
    unit.write_text(UNIT.replace("/opt/registry-current/bin/registry", sys.executable) + drop_in)
    command = ["systemd-analyze", *words, str(unit)]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.slow
def test_systemd_knows_each_line_of_the_unit_and_of_the_documented_changes(tmp_path: Path) -> None:
    assert DROP_INS
    done = analyze(tmp_path, "".join(DROP_INS), "verify", "--recursive-errors=no")
    # An unknown key or value is only a warning.
    assert (done.returncode, [each for each in done.stderr.splitlines() if "registry" in each]) == (
        0,
        [],
    )


@pytest.mark.slow
def test_the_unit_is_hardened(tmp_path: Path) -> None:
    done = analyze(tmp_path, "", "security", "--offline=true", f"--threshold={EXPOSURE_MAX}")
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_unit_agrees_with_the_program() -> None:
    settings = dict(re.findall(r"^(\w+)=(.*)", UNIT, re.M))
    assert int(settings["TimeoutStopSec"]) > REACTION_S + LEAVING_S
    assert (settings["RestartKillSignal"], settings.get("KillSignal")) == ("SIGUSR2", None)
    assert settings["ExecStart"].endswith(f" -config-dir={CONFIG_DIR} -data-dir={DATA_DIR}")
    assert Path("/var/lib", settings["StateDirectory"].split()[0]) == DATA_DIR


def test_the_unit_may_write_the_logs_of_the_manual() -> None:
    pages = "".join(page.read_text() for page in (ROOT / "registry/docs").glob("*.md"))
    directories = set(re.findall(r'"/var/log/([^"]*)/', pages))
    assert directories == set(re.findall(r"^LogsDirectory=(.*)", UNIT, re.M))
