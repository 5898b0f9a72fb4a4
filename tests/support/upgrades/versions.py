"""Versions for real agents: former ones, the present one, and a pretended next one."""

import os
import shlex
import shutil
import signal
import subprocess
import sysconfig
import venv
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import pytest

from registry.client import ApiError
from registry.state.backup.dump import STATE_STOP
from registry.state.indexes import APPLIED
from registry.state.level import FEATURE_LEVEL
from registry.storage.keys import STATE
from registry.storage.rocks import RocksStore
from registry.testing.agent_cluster import AgentCluster, Host, loopback_address
from registry.testing.process import AgentProcess, wait_until
from support.plugins.packages import REPOSITORY

NEXT_LEVEL = FEATURE_LEVEL + 1

#: The commit and the feature level of each former version.
FORMER_VERSIONS = {
    "0.9.0": ("18f5dbf2", 1),
    "0.9.1": ("5859b4f36", 2),
    "0.11.0": ("9526afea5", 3),
    "0.12.0": ("77a5cc41b", 4),
    "0.13.0": ("34c957087", 5),
    "0.14.0": ("19df55771", 6),
    "0.15.0": ("e565b2810", 7),
}
PREVIOUS_VERSION = list(FORMER_VERSIONS)[-1]

#: Python runs this first. The package that it imports is the one that the agent runs.
_SITECUSTOMIZE = """
import os, sys, registry
print("sources:", os.path.realpath(registry.__path__[0]), file=sys.stderr)
"""

#: What pip writes to `bin/registry` if the path of the Python has a space.
_PROGRAM = """#!/bin/sh
'''exec' {python} "$0" "$@"
' '''
import sys
from registry.__main__ import main
sys.exit(main())
"""

#: Prefixes for `AgentProcess`. They replace its `python -m registry` by a command below the link.
THROUGH_PROGRAM = ("sh", "-c", 'shift 3; exec "$PWD/current/bin/registry" "$@"', "sh")
THROUGH_PYTHON = ("sh", "-c", 'shift; exec "$PWD/current/bin/python" "$@"', "sh")

#: The files that `contributing.md` names for a new field of a service.
_SERVICE_FILES = (
    "values/catalog.py",
    "values/definitions.py",
    "http/schemas/catalog_objects.py",
    "http/endpoints/agent_services.py",
)

_NEXT_STATE = f"""
class NextCommand(KvSet, tag="next-command", frozen=True, kw_only=True):
    level = {NEXT_LEVEL}

class NextQuery(KvGet, tag="next-query", frozen=True, kw_only=True):
    level = {NEXT_LEVEL}
"""

_NEXT_ENDPOINTS = '''
from registry.http.api import json_response
from registry.state.base import ReadOptions
from registry.state.kv import NextCommand, NextQuery

@routes.put("/v1/next")
async def next_command(request: ApiRequest) -> ApiResponse:
    """Set a key."""
    await request.caller.write(NextCommand(key=b"next"))
    return json_response(True)

@routes.get("/v1/next")
async def next_query(request: ApiRequest) -> ApiResponse:
    """Return whether the key is set."""
    found = await request.caller.read(NextQuery(key=b"next"), ReadOptions())
    return json_response(found.value is not None)
'''


Request = tuple[str, str, object]

_SERVICE = {"ID": "kept", "Service": "kept", "Keeper": "ann"}
_REGISTRATION = {"Node": "keeper", "Address": "192.0.2.1", "Service": _SERVICE}
_OPERATION = {"Service": {"Verb": "set", "Node": "keeper", "Service": _SERVICE}}

#: The requests that only the next version has, and the names by which they are refused.
NEW_WRITES: list[tuple[str, Request]] = [
    ("Service.keeper", ("PUT", "/v1/catalog/register", _REGISTRATION)),
    ("Service.keeper", ("PUT", "/v1/txn", [_OPERATION])),
    ("NextCommand", ("PUT", "/v1/next", None)),
]
NEW_QUERY: Request = ("GET", "/v1/next", None)


def send(agent: AgentProcess, request: Request) -> object:
    method, path, body = request
    return agent.client.request(method, path, json_body=body).json()


class Version(NamedTuple):
    """The directory of a build, and its feature level.

    It is a virtual environment with the package `registry` at its top, and the tests' libraries.
    With `is_standalone`, it was installed as on a host, and has libraries of its own.
    """

    site: Path
    level: int
    is_pretended: bool = False
    is_standalone: bool = False

    def install(self, agent: AgentProcess) -> None:
        """Move the agent's link `current`. The agent runs this version from its next start."""
        (agent.root / "next").symlink_to(self.site)
        (agent.root / "next").replace(agent.root / "current")

    def is_run_by(self, agent: AgentProcess) -> bool:
        if self.is_standalone:
            assert agent.process
            return f"{self.site.resolve()}/" in Path(f"/proc/{agent.process.pid}/maps").read_text()
        last_start = agent.log_path.read_text().rpartition("sources: ")[2]
        return last_start.startswith(f"{(self.site / 'registry').resolve()}\n")


def _make_environment(site: Path) -> None:
    venv.create(site, symlinks=True)
    (packages,) = site.glob("lib/*/site-packages")
    libraries = sysconfig.get_path("purelib")
    (packages / "build.pth").write_text(
        f"import site, sys; sys.path.insert(0, sys.prefix); site.addsitedir({libraries!r})\n"
    )
    (site / "sitecustomize.py").write_text(_SITECUSTOMIZE)
    (site / "bin/registry").write_text(_PROGRAM.format(python=shlex.quote(f"{site}/bin/python")))
    (site / "bin/registry").chmod(0o755)


def present_version(site: Path) -> Version:
    site.mkdir()
    (site / "registry").symlink_to(REPOSITORY / "registry")
    _make_environment(site)
    return Version(site, FEATURE_LEVEL)


def with_plugin(version: Version, source: str) -> Version:
    """Install a plugin with the name `team` into a version."""
    (version.site / "team.py").write_text(source)
    (metadata := version.site / "team-1.dist-info").mkdir()
    (metadata / "METADATA").write_text("Name: team\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text("[registry]\nteam = team\n")
    return version


def _check_out(name: str, directory: Path, *paths: str) -> int:
    """Copy the files of a former version from git's history, and return its feature level."""
    commit, level = FORMER_VERSIONS[name]
    command = ["git", "-C", str(REPOSITORY), "archive", commit, *paths]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this clone lacks commit {commit} ({name}): try `git fetch --unshallow`")
    directory.mkdir()
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    return level


def former_version(site: Path, name: str) -> Version:
    """The agent and the plugins of a former version, from git's history."""
    level = _check_out(name, site, "registry", "plugins")
    for package in site.glob("plugins/*/registry_*"):
        (site / package.name).symlink_to(package)
    _make_environment(site)
    return Version(site, level)


def installed_by_pip(site: Path, name: str, python: str) -> Version:
    """A former version, installed as `install.md` says. `python` is a name on the path."""
    if not shutil.which(python):
        pytest.skip(f"needs {python} on the path")
    with TemporaryDirectory() as directory:
        level = _check_out(name, clone := Path(directory, "clone"))
        subprocess.run([python, "-m", "venv", site], check=True)
        install = ("install", "--quiet", "--constraint", "constraints.txt")
        command: list[str | Path] = [site / "bin/pip", *install, ".", "plugins/registry-backup"]
        subprocess.run(command, cwd=clone, check=True)
    return Version(site, level, is_standalone=True)


def unpacked(archive: Path, directory: Path) -> Version:
    """The present version, from its archive for hosts."""
    directory.mkdir()
    subprocess.run(["tar", "-xzf", archive, "-C", directory], check=True)
    (site,) = directory.iterdir()
    return Version(site, FEATURE_LEVEL, is_standalone=True)


def next_version(site: Path) -> Version:
    """A copy of the sources with a higher level, the field `Service.keeper`, a new command
    (`PUT /v1/next`) and a new query (`GET /v1/next`)."""
    package = site / "registry"
    shutil.copytree(REPOSITORY / "registry", package, ignore=shutil.ignore_patterns("node_modules"))
    _make_environment(site)

    def edit(name: str, old: str, new: str) -> None:
        text = (package / name).read_text()
        assert text.count(old) == 1, (name, old)
        (package / name).write_text(text.replace(old, new))

    line = "FEATURE_LEVEL: Final = {}\n"
    edit("state/level.py", line.format(FEATURE_LEVEL), line.format(NEXT_LEVEL))
    for path in (package / name for name in _SERVICE_FILES):  # `keeper` is like `socket_path`
        lines = path.read_text().splitlines(keepends=True)
        path.write_text(
            "".join(
                each + each.replace("socket_path", "keeper") * ("socket_path" in each)
                for each in lines
            )
        )
    imports = "from typing import Annotated\nfrom registry.values.fields.levels import Since\n"
    edit("values/catalog.py", "import msgspec\n", f"import msgspec\n{imports}")
    edit("values/catalog.py", "keeper: str", f"keeper: Annotated[str, Since({NEXT_LEVEL})]")
    for name, added in (("state/kv.py", _NEXT_STATE), ("http/endpoints/kv.py", _NEXT_ENDPOINTS)):
        (package / name).write_text((package / name).read_text() + added)
    return Version(site, NEXT_LEVEL, is_pretended=True)


def cluster_of(
    root: Path,
    versions: Sequence[Version],
    config: Mapping[str, object],
    server_arguments: Sequence[str] = (),
) -> AgentCluster:
    """Servers and then one client, each with its version."""
    hosts = [Host(loopback_address(), prefix=THROUGH_PROGRAM) for _ in versions]
    cluster = AgentCluster(
        root,
        servers=len(versions) - 1,
        clients=1,
        hosts=hosts,
        config=config,
        server_arguments=server_arguments,
    )
    for agent, version in zip(cluster.agents, versions, strict=True):
        version.install(agent)
    return cluster


def finish_upgrade(agent: AgentProcess) -> None:
    """Finish without force, as soon as gossip has told the leader of all new versions."""
    said = [b""]

    def is_finished() -> bool:
        path = "/v1/operator/finish-upgrade"
        answer = agent.client.request("PUT", path, accept=(200, 409, 412))
        said.append(answer.body)
        return answer.status == 200

    wait_until(is_finished, lambda: f"the finish of the upgrade: {said[-1]!r}", seconds=60)


def make_leader(cluster: AgentCluster, server: AgentProcess) -> None:
    server_id = server.client.get("/v1/agent/self").json()["Config"]["NodeID"]

    def leads() -> bool:
        if cluster.leader() is server:
            return True
        try:
            server.client.request("POST", f"/v1/operator/raft/transfer-leader?id={server_id}")
        except ApiError as error:  # it may not have caught up yet
            print(error)
        return False

    wait_until(leads, f"{server.name} as the leader")


def assert_equal_stores(servers: Sequence[AgentProcess]) -> None:
    """Compare the replicated rows on the servers' disks, when all have applied the same index."""
    stores: list[dict[bytes, bytes]] = []

    def have_one_index() -> bool:
        stores[:] = _stored_rows(servers)
        return len({rows.get(APPLIED) for rows in stores}) == 1

    wait_until(have_one_index, "a moment at which the servers have applied the same index")
    assert APPLIED in stores[0]
    for server, rows in zip(servers, stores, strict=True):
        differing = sorted(rows.items() ^ stores[0].items())
        assert not differing, f"{server.name} differs from {servers[0].name}: {differing[:6]}"


def _stored_rows(servers: Sequence[AgentProcess]) -> list[dict[bytes, bytes]]:
    """Stop the processes while their stores are copied, and read the copies."""
    pids = [server.process.pid for server in servers if server.process]
    with TemporaryDirectory() as root:
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            for pid in pids:
                os.waitid(os.P_PID, pid, os.WSTOPPED)
            for server in servers:
                shutil.copytree(server.data_dir / "store", Path(root, server.name))
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)
        found = []
        for server in servers:
            with closing(RocksStore.open(Path(root, server.name))) as store:
                found.append(dict(store.scan(STATE, STATE_STOP)))
        return found
