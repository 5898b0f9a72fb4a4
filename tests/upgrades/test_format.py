"""Data of another format is refused before anything is changed, and the message says what to do."""

from pathlib import Path
from urllib.parse import unquote_to_bytes

import pytest

from damage.files import image_of
from registry import builtins
from registry.agent.process.startup import read_startup
from registry.config.data_dir import LAYOUT_FILE
from registry.errors import Corrupt, OtherFormat
from registry.testing.process import AgentProcess
from registry.values.wire.format import FORMAT
from support.agents.state import Replica
from support.upgrades.stored import DIRECTORY, recorded_in

STORED = recorded_in(DIRECTORY)["0.12.0"]
WAY_OVER = "earlier build.*snapshot save -consul-version.*release export"


def written_as(directory: Path, marker: str) -> None:
    STORED.write_directory(directory)
    (directory / LAYOUT_FILE).rename(directory / marker)


def prepare_start(data_dir: Path) -> None:
    acl = '-hcl=acl { enabled = true, default_policy = "deny" }'  # as in the recorded directory
    read_startup([acl, "-server", "-bind=127.0.0.1", f"-data-dir={data_dir}"], builtins.load())


@pytest.mark.parametrize("place", [".", "registry"], ids=["alone", "below Consul's"])
@pytest.mark.parametrize(
    ("marker", "message"),
    [
        pytest.param("layout-1", WAY_OVER, id="earlier"),
        pytest.param(f"layout-{FORMAT + 1}", "run the newer version", id="newer"),
        pytest.param("lost", f"{LAYOUT_FILE} was lost: create it again", id="lost"),
    ],
)
def test_a_data_directory(tmp_path: Path, place: str, marker: str, message: str) -> None:
    written_as(tmp_path / place, marker)
    before = image_of(tmp_path)
    with pytest.raises(OtherFormat, match=message):
        prepare_start(tmp_path)
    assert image_of(tmp_path) == before
    (tmp_path / place / marker).rename(tmp_path / place / LAYOUT_FILE)
    prepare_start(tmp_path)


@pytest.mark.slow
def test_an_agent_prints_one_line(tmp_path: Path) -> None:
    agent = AgentProcess(tmp_path)
    written_as(agent.data_dir, "layout-1")
    before = image_of(agent.data_dir)
    printed = agent.run("agent", "-server", f"-config-dir={agent.config_dir}", status=1)
    (line,) = printed.splitlines()
    assert f"{agent.data_dir} belongs to an earlier build" in line
    assert image_of(agent.data_dir) == before


def test_a_snapshot() -> None:
    rest = unquote_to_bytes(STORED.snapshot["state.bin"]).partition(b"\n")[2]
    with pytest.raises(Corrupt, match=WAY_OVER):
        Replica().machine.prepare([b"registry-state-1\n", rest])
