"""The newest Python applies a log as ours does, and runs the Python client.

The first guards the agent's next move to another Python. `REGISTRY_TEST_OTHER_PYTHON` names the
newest Python, which needs the registry's dependencies except rocksdict.
"""

import os
import subprocess
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
import pytest

from registry.acl.permissions import ALL_PERMISSIONS
from registry.errors import OutOfRange, Rejected
from registry.raft.messages import Entry, EntryKind
from registry.state.acl.rechecked import CheckedPermissions, Rechecked
from registry.state.base import Command, Refused
from registry.state.level import FEATURE_LEVEL, FinishUpgrade, RaiseLevel
from registry.state.machine import SCHEMA, StateMachine, decode_command, encode_command
from registry.storage.memory import MemoryStore
from registry.testing.process import AgentProcess
from support.inputs.examples import examples
from support.inputs.new_characters import variants, with_new_names
from support.plugins.packages import REPOSITORY
from support.upgrades.replay import replay

Replay = Callable[[list[bytes]], list[bytes]]


@pytest.fixture(scope="module")
def python():
    if not (found := os.environ.get("REGISTRY_TEST_OTHER_PYTHON")):
        pytest.skip("set REGISTRY_TEST_OTHER_PYTHON to a newer Python")
    return found


@pytest.fixture(scope="module")
def elsewhere(python) -> Replay:
    """`replay` in the other Python."""
    environment = os.environ | {"PYTHONPATH": f"{REPOSITORY}{os.pathsep}{REPOSITORY / 'tests'}"}
    environment["PYTHONHASHSEED"] = "random"

    def run(*arguments: str, given: bytes = b"") -> bytes:
        command = [python, *arguments]
        return subprocess.check_output(command, input=given, env=environment)

    def replay_there(log: list[bytes]) -> Any:
        given = msgspec.msgpack.encode(log)
        answer = run("-m", "support.upgrades.replay", given=given)
        return msgspec.msgpack.decode(answer, type=list[bytes])

    version = run("-c", "import unicodedata; print(unicodedata.unidata_version)").decode().strip()
    assert version != unicodedata.unidata_version, "both Pythons have the same version of Unicode"
    return replay_there


class Leader:
    """Builds a log as a leader of this version does."""

    def __init__(self) -> None:
        self.machine = StateMachine(MemoryStore(), report=lambda failure: None)
        self.log: list[bytes] = []
        self.accepted: set[str] = set()
        self.propose(RaiseLevel(to=FEATURE_LEVEL))

    def propose(self, command: Command) -> None:
        reader = self.machine.reader
        checked = CheckedPermissions(ALL_PERMISSIONS)
        try:
            if command.is_contested:
                command.authorize(checked, reader)
            entry = Rechecked.around(command, checked.writes) if checked.writes else command
            self.log.append(encode_command(entry))
        except OutOfRange, Rejected:
            return
        (result,) = self.machine.apply([Entry(len(self.log), 1, EntryKind.COMMAND, self.log[-1])])
        if not isinstance(result, Refused):
            self.accepted |= {type(command).__name__, type(entry).__name__}


def varied_commands() -> Iterator[Command]:
    seen = Counter[str]()
    usual = examples(SCHEMA.commands)
    yield from usual
    for command in usual:
        yield from variants(command, seen)
        yield command
    yield from map(with_new_names, usual)
    yield FinishUpgrade(to=FEATURE_LEVEL)


def test_the_log_with_new_characters_has_every_command() -> None:
    """If this fails, add an example that succeeds to `support.inputs.families`."""
    leader = Leader()
    for command in (*examples(SCHEMA.commands), FinishUpgrade(to=FEATURE_LEVEL)):
        leader.propose(command)
    only_refused = {each.__name__ for each in SCHEMA.commands} - leader.accepted
    assert only_refused == {"SwitchState"}  # it has no text, and would replace the state


@pytest.mark.slow
def test_new_characters_in_every_text_give_the_same_digests(elsewhere: Replay) -> None:
    leader = Leader()
    for command in varied_commands():
        leader.propose(command)
    for data, one, other in zip(leader.log, replay(leader.log), elsewhere(leader.log), strict=True):
        assert one == other, f"the Pythons apply this differently: {decode_command(data)!a}"


APPLICATION = """
import asyncio, sys
from dataclasses import dataclass
from registry_agent_client import Registry, SyncRegistry

@dataclass
class Settings:
    pool: int

async def main():
    async with Registry(sys.argv[1]) as registry, registry.service("web", port=8000, ttl="10s"):
        settings = await registry.config("web", into=Settings)
        instance = await registry.discover("web").pick()
        async with registry.lock("nightly"):
            await registry.kv.put("seen", f"{settings.value.pool} {instance.port}")

assert sys.version_info >= (3, 15)
asyncio.run(main())
with SyncRegistry(sys.argv[1]) as registry:
    registry.kv.put("seen", registry.kv.get("seen").text + " twice")
"""


@pytest.mark.slow
def test_the_client_works_with_an_agent_on_our_python(python, tmp_path):
    (folder := tmp_path / "config/web").mkdir(parents=True)
    (folder / "default.yaml").write_text("pool: 7")
    environment = os.environ | {"PYTHONPATH": str(REPOSITORY / "plugins/registry-agent-client")}
    with AgentProcess(tmp_path / "agent") as agent:
        agent.run("release", "apply", "-m", "first", str(folder.parent))
        command = [python, "-W", "error", "-c", APPLICATION, agent.http_address]
        subprocess.run(command, env=environment, cwd=tmp_path, check=True)
        assert agent.run("kv", "get", "seen") == "7 8000 twice\n"
