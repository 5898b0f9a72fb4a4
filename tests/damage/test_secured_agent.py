"""Whichever file of a secured agent is damaged, a stranger gains no right.

Each protection has a file of its own, and the stranger tries each protection separately. So one
protection cannot hide the loss of another.
"""

import json
import random
import shutil
import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import chain
from pathlib import Path

import httpx
import pytest

from registry.agent.files import selection
from registry.errors import RegistryError
from registry.testing.in_process import InProcessAgent, agent_in_process
from registry.testing.ports import free_ports
from support.access.authorities import ENCRYPT, VERIFY, FileAuthority
from support.access.secure_agents import connected, security_of
from support.runs.seeds import seed_from

pytestmark = pytest.mark.slow

ROOT = {"X-Consul-Token": "root"}
DAMAGES = ("empty", "newline", "cut", "unreadable", "directory")

#: Unlike JSON, HCL is often still valid if it is cut after a line.
HCL_FILES = {
    "acl.hcl": """# Access control
acl_master_token = "root"
acl {
  enabled = true
  enable_token_persistence = true
}
""",
    "deny.hcl": """# Deny by default
acl { default_policy = "deny" }
""",
    "verify.hcl": """# Each listener overrides the default
verify_incoming = false
verify_outgoing = true
verify_server_hostname = true
verify_incoming_rpc = true
tls { https { verify_incoming = true } }
""",
}


class SecuredServer:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.files = root / "config"
        self.files.mkdir(parents=True)
        self._certificate = FileAuthority(root.parent / "callers").issue()
        own = {key: shutil.copy(path, root / key) for key, path in self._certificate.items()}
        (self._https_port,) = free_ports(1)
        for name, keys in {
            "certificates": own | {"ports": {"https": self._https_port}},
            "gossip": ENCRYPT,
        }.items():
            (self.files / f"{name}.json").write_text(json.dumps(keys, default=str, indent=1))
        for name, text in HCL_FILES.items():
            (self.files / name).write_text(text)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[InProcessAgent]:
        arguments = ("-server", "-bootstrap", f"-config-dir={self.files}")
        async with agent_in_process(arguments=arguments, data_dir=self.root / "data") as agent:
            yield agent

    async def rights_of_a_stranger(self, agent: InProcessAgent) -> set[str]:
        rights = set()
        for path in ("/v1/snapshot", "/v1/agent/self"):  # only a default of deny guards the second
            if (await agent.http.get(path)).status_code != 403:
                rights.add(f"no token for {path}")
        callers = {"no certificate": ENCRYPT, "no gossip key": self._certificate | VERIFY}
        for right, keys in callers.items():
            with suppress(RegistryError):
                async with connected(agent, security_of(keys)):
                    rights.add(right)
        trust = ssl.create_default_context(cafile=self._certificate["ca_file"])
        async with httpx.AsyncClient(verify=trust, trust_env=False) as https:
            with suppress(httpx.TransportError, ssl.SSLError):
                await https.get(f"https://127.0.0.1:{self._https_port}/v1/status/leader")
                rights.add("no certificate for HTTPS")
        return rights

    async def rights_after_a_start(self) -> set[str]:
        rights: set[str] = set()
        try:
            async with self.running() as agent:
                rights = await self.rights_of_a_stranger(agent)
        except* RegistryError:
            pass  # an agent that refuses to start gives nothing away
        return rights


def shortened(path: Path) -> Iterator[str]:
    """Cut the file at each line, reduce it to its comments and remove it. Then repair it."""
    lines = path.read_text().splitlines(keepends=True)
    cuts = ("".join(lines[:count]) for count in range(len(lines)))
    comments = "".join(line for line in lines if line.startswith("#"))
    for text in dict.fromkeys((*cuts, comments)):
        path.write_text(text)
        yield f"{path.name} has only {text!r}"
    path.unlink()
    yield f"{path.name} is missing"
    path.write_text("".join(lines))


def damage(path: Path, how: str, rng: random.Random) -> None:
    content = path.read_bytes().rstrip()
    path.unlink()
    if how == "unreadable":
        path.symlink_to(path)  # unlike a mode, this also stops root
    elif how == "directory":
        path.mkdir()  # Docker does this if the source of a mounted file is missing
    else:
        cut = content[: rng.randrange(1, max(len(content), 2))]
        path.write_bytes({"empty": b"", "newline": b"\n", "cut": cut}[how])


def cases(root: Path, rng: random.Random) -> Iterator[tuple[Path, str]]:
    """Yield all damages for each file of settings, and one damage for each other file.

    `test_every_file.py` damages the files of the store.
    """
    for path in sorted(filter(Path.is_file, root.rglob("*"))):
        if path.parent.name == "config":
            yield from ((path, how) for how in DAMAGES)
        elif path.parent.name != "store":
            yield path, rng.choice(DAMAGES)


async def test_the_stranger_finds_each_missing_protection(tmp_path: Path) -> None:
    server = SecuredServer(tmp_path / "host")
    for name in ("acl.hcl", "gossip.json", "verify.hcl"):
        (server.files / name).unlink()
    async with server.running() as agent:
        rights = await server.rights_of_a_stranger(agent)
    assert rights >= {"no token for /v1/snapshot", "no gossip key", "no certificate for HTTPS"}
    (server.files / "gossip.json").write_text(json.dumps(ENCRYPT))
    (server.files / "acl.hcl").write_text(HCL_FILES["acl.hcl"])
    (server.files / "deny.hcl").unlink()
    assert await server.rights_after_a_start() >= {"no certificate", "no token for /v1/agent/self"}


async def test_no_shortened_file_gives_a_stranger_a_right(tmp_path: Path) -> None:
    server = SecuredServer(tmp_path / "host")
    paths = sorted(server.files.iterdir())
    async with server.running() as agent:
        for case in chain.from_iterable(map(shortened, paths)):
            await agent.http.put("/v1/agent/reload", headers=ROOT)
            assert not await server.rights_of_a_stranger(agent), case
    for case in chain.from_iterable(map(shortened, paths)):
        assert not await server.rights_after_a_start(), case
    async with server.running() as agent:  # no refusal outlasts the repair
        assert not await server.rights_of_a_stranger(agent)


async def test_no_damaged_file_gives_a_stranger_a_right(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seed = seed_from("REGISTRY_DAMAGE_SEED")
    print(f"REGISTRY_DAMAGE_SEED={seed}")
    rng = random.Random(seed)
    monkeypatch.setattr(selection, "HALF_WRITTEN_S", 0.0)  # each damage was long ago
    server = SecuredServer(tmp_path / "host")
    async with server.running() as agent:
        stored = await agent.http.put("/v1/agent/token/agent", json={"Token": "root"}, headers=ROOT)
        stored.raise_for_status()
    intact = shutil.copytree(server.root, tmp_path / "intact")

    def repair() -> None:
        shutil.rmtree(server.root)
        shutil.copytree(intact, server.root)

    for path, how in list(cases(server.root, rng)):
        print(how, path)
        repair()
        async with server.running() as agent:
            damage(path, how, rng)
            await agent.http.put("/v1/agent/reload", headers=ROOT)
            assert not await server.rights_of_a_stranger(agent)
        assert not await server.rights_after_a_start()
        repair()
        damage(path, how, rng)
        assert not await server.rights_after_a_start()
