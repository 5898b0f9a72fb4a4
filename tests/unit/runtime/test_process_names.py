"""A check such as `pgrep python` or `pgrep -f registry` must not find our helper processes."""

import io
import os
import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from registry.agent.outbound.processes import run_process
from registry.agent.outbound.scripts import Scripts
from registry.agent.self_checks.dry_run_start import dry_run_start
from registry.runtime.sandbox import in_sandbox
from support.inputs import sandbox_jobs
from support.platforms.linux import needs_linux

pytestmark = needs_linux("/proc")

SHOW_PARENT = ["sh", "-c", "cat /proc/$PPID/comm /proc/$PPID/cmdline"]


def words(shown: bytes) -> list[str]:
    return re.findall(r"[^\0\n]+", shown.decode())


async def test_the_parent_of_scripts() -> None:
    output = io.BytesIO()
    with closing(Scripts()) as scripts:
        await scripts.run(SHOW_PARENT, output)
    assert words(output.getvalue()) == ["rgy-scripts"] * 2


async def test_the_parent_of_programs() -> None:
    output = io.BytesIO()
    await run_process(SHOW_PARENT, output)
    assert words(output.getvalue()) == ["rgy-programs"] * 2


async def test_the_sandbox() -> None:
    child = psutil.Process(await in_sandbox("a", sandbox_jobs.pid))
    assert [child.name(), *filter(None, child.cmdline())] == ["rgy-sandbox"] * 2


def test_the_first_process_of_the_image() -> None:
    command = [sys.executable, "-m", "registry.cli.container", *SHOW_PARENT]
    assert words(subprocess.check_output(command)) == ["rgy-init"] * 2


@pytest.mark.slow
async def test_a_trial_start(tmp_path: Path) -> None:
    shown = tmp_path / "shown"
    (tmp_path / "spy.py").write_text(
        f"import subprocess; subprocess.run({SHOW_PARENT}, stdout=open({os.fspath(shown)!r}, 'w'))"
    )
    await dry_run_start("a", ["-dev", f"-plugin-dir={tmp_path}"])
    assert words(shown.read_bytes()) == ["rgy-trial"] * 2
