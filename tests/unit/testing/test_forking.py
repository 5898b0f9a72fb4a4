"""Which programs of the tests are forks, and what they have in common with new processes."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import psutil
import pytest

from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import wait_until
from support.forking import server
from support.platforms.linux import needs_linux

pytestmark = needs_linux("its subreapers")

READS_ITS_INPUT = [sys.executable, "-m", "registry", "kv", "import", "-"]


def is_forked(*prefix: str, **options: Any) -> bool:
    with subprocess.Popen([*prefix, *READS_ITS_INPUT], stdin=subprocess.PIPE, **options) as started:
        process = psutil.Process(started.pid)
        wait_until(lambda: bool(process.cmdline()), "a command line")
        words = process.cmdline()
        assert process.ppid() == os.getpid()
        started.kill()
    assert started.returncode == -signal.SIGKILL
    return server.__file__ in words


def test_only_a_plain_start_is_forked() -> None:
    assert is_forked()
    assert is_forked(env=os.environ | {"REGISTRY_HTTP_TOKEN": "a"})
    assert is_forked("env", "REGISTRY_HTTP_TOKEN=a")
    assert not is_forked("env", "LC_ALL=C")
    assert not is_forked("nice")
    assert not is_forked(env=os.environ | {"PYTHONPATH": "site"})
    assert not is_forked(start_new_session=True)


@pytest.mark.fresh_interpreter
def test_a_marked_test_gets_no_fork() -> None:
    assert not is_forked()


def test_a_fork_has_the_outcome_of_a_new_interpreter(tmp_path: Path) -> None:
    (tmp_path / "value").touch()
    words = [sys.executable, "-m", "registry", "kv", "put", "a", "@value"]
    variables = os.environ | {"REGISTRY_HTTP_ADDR": "127.0.0.1:1"}
    forked, fresh = (
        subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True)
        for command in (words, ["env", *words])
    )
    assert b"127.0.0.1:1" in forked.stderr
    assert (forked.returncode, forked.stdout, forked.stderr) == (1, fresh.stdout, fresh.stderr)


@pytest.mark.slow
def test_the_servers_of_a_cluster_have_different_hash_seeds(tmp_path: Path) -> None:
    (plugins := tmp_path / "plugins").mkdir()
    (plugins / "seed.py").write_text("with open('hash', 'w') as file: print(hash('a'), file=file)")
    with AgentCluster(tmp_path, arguments=[f"-plugin-dir={plugins}"]) as cluster:
        assert len({(each.root / "hash").read_text() for each in cluster.servers}) == 3
