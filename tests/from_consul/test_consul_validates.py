"""Before the way back, the real Consul judges the files and flags of an agent."""

from pathlib import Path

import pytest
from registry_consul_move.to_consul.client_back import PATH

from registry.testing.in_process import agent_in_process
from support.from_consul.consul import consul_version

BRIDGE = "plugins { settings { consul-move { bridge = false } } }"
NEW_UI = "ui_config { enabled = true }"
SECRET = "not-for-callers"


@pytest.fixture(autouse=True)
def _installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, consul_installed: None) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "shared").mkdir()


async def blockers(root: Path, files: dict[str, str], *flags: str) -> str:
    for name, text in files.items():
        (root / name).write_text(text)
    arguments = ("-config-dir=shared", *flags)
    async with agent_in_process(arguments=arguments, data_dir=root / "data") as agent:
        answer = await agent.http.get(PATH + "?check")
    assert SECRET not in answer.text
    assert answer.json()["Version"] == ".".join(map(str, consul_version()))
    return " ".join(it["Text"] for it in answer.json()["Findings"] if it["Level"] == "blocker")


@pytest.mark.parametrize(
    ("files", "flags"),
    [
        pytest.param({"shared/a.hcl": 'ui = true\nacl_master_token = "a"'}, (), id="old names"),
        pytest.param({}, ("-ui", "-node-meta=a:b", "-retry-max=1"), id="flags"),
        pytest.param({}, (f"-hcl={BRIDGE}", "-hcl=ui = true"), id="the bridge in -hcl"),
        pytest.param({"own.hcl": BRIDGE}, ("-config-file=own.hcl",), id="the bridge in its file"),
        pytest.param(
            {"shared/a.conf": '{"ui": true}'},
            ("-config-format=json", "-hcl=dns_config { allow_stale = true }"),
            id="one format for all files",
        ),
    ],
)
async def test_accepted(tmp_path: Path, files: dict[str, str], flags: tuple[str, ...]) -> None:
    assert await blockers(tmp_path, files, *flags) == ""


@pytest.mark.parametrize(
    ("files", "flags", "named"),
    [
        ({"shared/bridge.hcl": BRIDGE, "shared/a.hcl": "ui = true"}, (), "know plugins"),
        ({"all.hcl": f"{BRIDGE}\nui = true"}, ("-config-file=all.hcl",), "know plugins"),
        ({}, ('-hcl=restart_grace = "1s"',), "know restart_grace in its flags"),
        ({}, ("-storage-engine=memory",), "flags: -storage-engine"),
    ],
)
async def test_refused(
    tmp_path: Path, files: dict[str, str], flags: tuple[str, ...], named: str
) -> None:
    assert named in await blockers(tmp_path, files, *flags)


async def test_a_name_of_a_later_consul_is_refused(tmp_path: Path) -> None:
    found = await blockers(tmp_path, {"shared/ui.hcl": NEW_UI})
    assert ("know ui_config" in found) == (consul_version() < (1, 9))


async def test_only_the_host_sees_the_output(tmp_path: Path) -> None:
    service = f'service {{ name = "a", meta {{ "{SECRET}.key" = "b" }} }}'
    assert "refuses" in await blockers(tmp_path, {"shared/a.hcl": service})
    output = tmp_path / "data/consul-validate.log"
    assert SECRET in output.read_text()
    assert not output.stat().st_mode & 0o077
