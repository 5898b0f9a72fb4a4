"""`rotate gossip`: the keyrings of the LAN and WAN pools, and `encrypt` in the files."""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from msgspec.structs import replace

from registry.api_objects.keys import FingerprintsObject, PoolKeysObject
from registry.cli.command import PROGRAM, CommandError, Invocation, command
from registry.cli.commands.keyring import PATH
from registry.cli.commands.local import new_gossip_key
from registry.cli.init.directory import read_text
from registry.cli.output import warn
from registry.cli.responses import decode
from registry.cli.rotate.agents import ABSENT, ONLY_DATACENTER, Agents, Behind
from registry.cli.rotate.rotation import (
    FLAGS,
    Rotation,
    addressed_agents,
    has_directory,
    open_rotation,
)
from registry.cli.rotate.staleness import agent_config
from registry.runtime.private_files import replace_private_file, sync_directory
from registry.values.encryption.fingerprints import fingerprint
from registry.values.members import Member, MemberStatus
from registry.values.text.goflags import Flag


@command(
    "rotate gossip [options]",
    *FLAGS,
    ONLY_DATACENTER,
    Flag(
        "key-file",
        "File of the new key; created if missing. For several datacenters, or without `init`.",
        default="",
        metavar="path",
    ),
    http="client",
    shown_by="keyring -list",
)
def rotate_gossip(call: Invocation) -> None:
    """Replaces the gossip key on all agents and in the files of `init`, without a restart.

    All agents must be up. If interrupted, run the command again to resume.

    $ registry rotate gossip
    $ registry rotate gossip -http-addr=127.0.0.1:8500 -key-file=new.key
    """
    call.validate_argument_count(0)
    given = call["key-file"] and _key_in(Path(call["key-file"]))
    if given and not has_directory(call):
        keyrings = _Keyrings(addressed_agents(call), given)
        keyrings.install()
        keyrings.use()
        keyrings.remove_others()
        print(f"Now set `encrypt` of all agents to the key in {call['key-file']}.")
        return
    with open_rotation(call, "gossip", "name a file for the new key with -key-file") as rotation:
        _rotate(rotation, given, others_are_gone=call["only-datacenter"])
    print(f"The gossip key is replaced. Back up {rotation.directory.admin} again.")


def _rotate(rotation: Rotation, given: str, *, others_are_gone: bool) -> None:
    directory = rotation.directory
    agents = rotation.agents
    running = rotation.by_fingerprints(lambda agent: None)

    def is_ready() -> Behind:
        if not given:
            agents.validate_alone(
                "All datacenters share the WAN pool's key: rotate each with the same -key-file",
                others_are_gone=others_are_gone,
            )
        return running()

    def files() -> dict[Path, str]:
        return directory.described(replace(directory.cluster(), gossip_key=key)) | {
            each / "agent.json": json.dumps(agent_config(each) | {"encrypt": key}, indent=2) + "\n"
            for each in rotation.hosts().values()
        }

    def file_error(agent: FingerprintsObject) -> str | None:
        is_stale = agent.gossip_key not in ("", fingerprint(b64decode(key)))
        return "has the old key in `encrypt`" if is_stale else None

    if not rotation.progress.step:
        if given and given == directory.cluster().gossip_key:
            raise CommandError("-key-file has the current key. To replace it, name a new file")
        agents.until("all agents are running", is_ready)
    rotation.advance(1, key=given or new_gossip_key())
    key = rotation.progress.key
    if given not in ("", key):
        raise CommandError("A rotation to another key has begun: finish it without -key-file")
    keyrings = _Keyrings(agents, key, rotation.hosts)
    if rotation.progress.step == 1:
        keyrings.install()
    # Write the new key to the configuration files before using it. An agent that restarts without
    # its data directory knows only the key in its configuration.
    rotation.advance(2, files)
    keyrings.use()
    rotation.deploy_until("all agents have it in their files", rotation.by_fingerprints(file_error))
    keyrings.remove_others()
    rotation.finish()


def _key_in(path: Path) -> str:
    if path.exists():
        warn(f"{path} exists, so its key is used. It must be newer than any break-in.")
    else:
        replace_private_file(path, f"{new_gossip_key()}\n".encode())
        sync_directory(path.parent)
    with suppress(ValueError):
        if len(key := b64decode(read_text(path).strip(), validate=True)) in (16, 24, 32):
            return b64encode(key).decode()
    raise CommandError(f"{path} is not a key as `{PROGRAM} keygen` prints it")


@dataclass
class _Keyrings:
    """Changes the keyrings of all agents.

    The keyring API counts only live members, so the checks look for absent members separately.
    """

    agents: Agents
    key: str
    hosts: Callable[[], Iterable[str]] = tuple
    _left: set[str] = field(default_factory=set)

    def install(self) -> None:
        self.agents.until("all agents accept the new key", self._install)

    def use(self) -> None:
        # Do not wait for absent hosts. A host that has only the new key can join only after this
        # step.
        self.agents.until("the running agents use it", self._use)

    def remove_others(self) -> None:
        self.agents.until("no agent accepts another key", self._remove_others)
        if self._left:
            names = ", ".join(sorted(self._left))
            warn(f"These agents have left. To return, they need a new keyring: {names}")

    def _install(self) -> Behind:
        self._change("POST", self.key)
        return self._behind(lambda pool: pool.keys.get(self.key) == pool.num_nodes)

    def _use(self) -> Behind:
        self._change("POST", self.key)  # for an agent that has joined since the first step
        self._change("PUT", self.key)
        return {}

    def _remove_others(self) -> Behind:
        if behind := self._install() or self._use():
            return behind
        keys = {key for pool in self.agents.keyrings() for key in pool.keys}
        for key in sorted(keys - {self.key}):
            self._change("DELETE", key)
        return self._behind(lambda pool: pool.keys == {self.key: pool.num_nodes})

    def _change(self, method: str, key: str) -> None:
        self.agents.ask(method, PATH, parameters={"relay-factor": 1}, json_body={"Key": key})

    def _behind(self, is_done: Callable[[PoolKeysObject], bool]) -> Behind:
        pools = self.agents.keyrings({"relay-factor": 1})
        behind: Behind = {}
        expected = set(self.hosts())
        for pool in sorted(pools, key=lambda pool: pool.wan):
            query = {"wan": 1 if pool.wan else None}
            listed = self.agents.ask("GET", "/v1/agent/members", parameters=query)
            members = decode(listed or [], list[Member])
            if not members:
                raise CommandError("Only a server sees the WAN pool: name one with -http-addr")
            alive = {each.name: each for each in members if each.status == MemberStatus.ALIVE}
            left = {each.name for each in members if each.status == MemberStatus.LEFT}
            expected |= {each.name for each in members} - left
            behind |= dict.fromkeys(expected - alive.keys(), ABSENT)
            if pool.num_nodes != len(alive) or not is_done(pool):
                behind["the WAN pool" if pool.wan else "the LAN pool"] = "has other keys"
            if not pool.wan:
                servers = (name for name, each in alive.items() if "wan_join_port" in each.tags)
                self._left, expected = left, {f"{name}.{pool.datacenter}" for name in servers}
        return behind
