"""Other users of the machine cannot read files with credentials or stored values."""

from pathlib import Path

from registry.testing.process import wait_until
from registry.testing.pytest_plugin import StartAgent
from support.agents.data_files import files_in

pytest_plugins = ["registry.testing.pytest_plugin"]

SECRET = "s3cret-of-the-test"


def others_reach(path: Path, root: Path) -> bool:
    """Return whether another user can read the file, through each directory from `root` on."""
    if not path.stat().st_mode & 0o044:
        return False
    between = [parent for parent in path.parents if parent.is_relative_to(root)]
    return all(parent.stat().st_mode & 0o011 for parent in between)


def test_only_the_owner_can_read_the_files_of_an_agent(
    registry_agent: StartAgent, tmp_path: Path
) -> None:
    for name in ("raft", "store"):
        (tmp_path / name).mkdir()
    tmp_path.chmod(0o755)
    agent = registry_agent(arguments=("-server", "-bootstrap"), data_dir=tmp_path)
    wait_until(lambda: bool(agent.client.get("/v1/status/leader").json()), "a leader")
    agent.client.put("/v1/kv/a", body=SECRET.encode())
    headers = {"Authorization": [SECRET]}
    check = {"Name": "c", "HTTP": "http://127.0.0.1:1", "Interval": "1h", "Header": headers}
    agent.client.put("/v1/agent/check/register", json_body=check)
    agent.client.put(
        "/v1/agent/service/register", json_body={"Name": "web", "Meta": {"password": SECRET}}
    )
    files = [path.relative_to(tmp_path) for path in files_in(tmp_path)]
    secret = {path.parts[0] for path in files if SECRET.encode() in (tmp_path / path).read_bytes()}
    assert secret >= {"registrations", "store"}
    readable = {path.parts[0] for path in files if others_reach(tmp_path / path, tmp_path)}
    assert not readable
    assert (tmp_path / "registrations").stat().st_mode & 0o777 == 0o600
