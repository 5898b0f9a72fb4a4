"""Records what this version stores and answers, as a text file in `tests/upgrades/testdata`.

Bytes are escaped as in URLs. The store is kept twice: as its pairs, and as the files of RocksDB,
which a later version of that library must still open.
"""

import base64
import io
import tarfile
import time
import zlib
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote_to_bytes

import msgspec

from registry import __version__
from registry.agent.local.check_states import boot_id
from registry.api_objects import level_3
from registry.api_objects.rollouts import State
from registry.client import Client
from registry.runtime.private_files import make_private_directory, replace_private_file
from registry.state.backup.dump import read_dump
from registry.state.level import FEATURE_LEVEL, LEVEL_KEY
from registry.storage.rocks import RocksStore
from registry.storage.store import Batch
from registry.testing.agent_thread import AgentThread, agent_thread
from registry.testing.process import AgentProcess, wait_until
from support.plugins.packages import REPOSITORY

DIRECTORY = REPOSITORY / "tests/upgrades/testdata"

RUNNING_ROLLOUT = "release/rollout/cart"

_MASTER = "00000000-0000-4000-8000-000000000001"
_READER = "00000000-0000-4000-8000-000000000002"


class StoredVersion(msgspec.Struct, frozen=True, omit_defaults=True):
    """The data directory of a single server, its snapshot, and its answers by path."""

    version: str
    level: int
    files: dict[str, str]
    store: dict[str, str]
    snapshot: dict[str, str]
    answers: dict[str, Any]
    #: The files of RocksDB, compressed. `write_directory` prefers them to the pairs.
    store_files: dict[str, bytes] = {}

    def write_directory(self, data_dir: Path) -> None:
        for name, content in self.files.items():
            make_private_directory((data_dir / name).parent)
            raw = unquote_to_bytes(content)
            replace_private_file(
                data_dir / name, _just_saved(raw) if name == "check-states" else raw
            )
        if self.store_files:
            make_private_directory(data_dir / "store")
            for name, packed in self.store_files.items():
                replace_private_file(data_dir / "store" / name, zlib.decompress(packed))
            return
        batch = Batch()
        for key, value in self.store.items():
            batch.put(unquote_to_bytes(key), unquote_to_bytes(value))
        with closing(RocksStore.open(data_dir / "store")) as store:
            store.write(batch)
            store.sync()

    def archive(self) -> bytes:
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w:gz") as tar:
            for name, text in self.snapshot.items():
                member = tarfile.TarInfo(name)
                content = unquote_to_bytes(text)
                member.size = len(content)
                tar.addfile(member, io.BytesIO(content))
        return packed.getvalue()


def _just_saved(check_states: bytes) -> bytes:
    """Return the file as if this host had written it: agents ignore states of another boot."""
    now = {"boot_id": boot_id(), "saved_at": time.time()}
    states = (msgspec.json.decode(line[9:]) | now for line in check_states.splitlines())
    return b"".join(
        b"%08x %b\n" % (zlib.crc32(raw), raw) for raw in map(msgspec.json.encode, states)
    )


def recorded_in(directory: Path) -> dict[str, StoredVersion]:
    return {
        path.stem: msgspec.json.decode(path.read_bytes(), type=StoredVersion)
        for path in sorted(directory.glob("*.json"))
    }


def server_in(root: Path, **config: object) -> AbstractContextManager[AgentThread]:
    """A single server with the configuration of the recordings, on the directory `root/data`."""
    config |= config_for(root)
    return agent_thread(config=config, arguments=("-server", "-bootstrap"), data_dir=root / "data")


def config_for(directory: Path) -> dict[str, object]:
    """Turn on access control and secrets. Requests need no token."""
    replace_private_file(directory / "keys", base64.b64encode(bytes(range(32))))
    tokens = {"master": _MASTER, "default": _MASTER}
    return {
        "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
        "secrets": {"key_file": str(directory / "keys")},
        "kv_versions": {"age_max": "876000h"},  # or a recording would expire after 90 days
    }


def fill(client: Client) -> dict[str, Any]:
    """Store one thing of each kind. Returns the answers that show them, by path."""

    def put(path: str, **body: object) -> Any:
        response = client.put(f"/v1/{path}", json_body=body)
        return response.json() if response.body else None

    service = {"Service": "db", "Port": 5432, "Tags": ["main"], "Meta": {"zone": "a"}}
    check = {"Name": "disk", "Status": "warning", "ServiceID": "db", "Output": "90 %"}
    put("catalog/register", Node="far", Address="192.0.2.1", Service=service, Check=check)
    session = put("session/create", Node="far", Checks=["disk"], NodeChecks=[], TTL="24h")["ID"]
    assert put(f"kv/app/lock?acquire={session}")
    client.kv_put("app/größe", b"\x00\xff", flags=2**63)
    client.kv_put("app/deleted", b"")
    client.kv_delete("app/deleted")
    client.put("/v1/txn", json_body=[{"KV": {"Verb": "set", "Key": "app/txn", "Value": "YQ=="}}])
    client.request("POST", "/v1/query", json_body={"Name": "near", "Service": {"Service": "db"}})
    put("config", Kind="service-defaults", Name="db", Protocol="http")
    put("agent/service/register", Name="web", Port=80, Tags=["a"], Check={"TTL": "876000h"})
    put("agent/check/update/service:web", Status="passing", Output="fine")
    put("agent/service/maintenance/web?enable=true&reason=repair")
    put("agent/service/register", Name="removed")
    put("agent/service/deregister/removed")
    paths = ["kv/app/?recurse", "health/service/db", "session/node/far", "query"]
    paths += ["config/service-defaults", "agent/services", "agent/checks"]
    put("weights", Service="db", Weight=7)
    put("drains?force", Node="far", Reason="repair")
    paths += ["weights", "drains"]
    put("acl/policy", Name="reader", Rules='key "app/txn" { policy = "read" }')
    put("acl/role", Name="readers", Policies=[{"Name": "reader"}])
    put("acl/token", SecretID=_READER, Roles=[{"Name": "readers"}])
    put("kv/app/password", word="example")
    paths += [f"acl/token/self?token={_READER}", f"kv/app/?keys&token={_READER}"]
    for value in (b"1", b"2"):
        client.put("/v1/kv/config/versioned", {"reason": "a test"}, body=value)
    paths += ["history/config/versioned"]
    paths += _fill_releases(client, put)
    answers = {path: client.get(f"/v1/{path}").json() for path in paths}
    assert all(answers.values()), answers
    return answers


def _fill_releases(client: Client, put: Callable[..., Any]) -> list[str]:
    files = {"shop/default.yaml": "pool: 5 # few\nrate: 1.10", "shop/log.xml": "<log/>"}
    override = {"Application": "shop", "Name": "pool", "Value": "6"}
    secret = {"Application": "shop", "Name": "password", "Value": "example", "Secret": True}
    put("release/apply", Files=files, Repository="shop", Message="a test")
    put("release/apply", Set=[override, secret])
    put("catalog/register", Node="other", Address="192.0.2.2", Service={"Service": "cart"})
    put("appconfig/shop/running", Instance="cart", Node="other", Release=1)
    put("release/apply", Files={"cart/default.yaml": "pool: 0"})
    put("appconfig/cart/running", Instance="cart", Node="other")
    terms = {"Timeout": "24h"}
    put("release/apply", Files={"cart/default.yaml": "pool: 1"}, Rollout=terms)
    put("release/promote/cart")
    put("release/apply", Files={"cart/default.yaml": "pool: 2"}, Rollout=terms)
    wait_until(lambda: client.get(f"/v1/{RUNNING_ROLLOUT}").json()["Taken"], "the first instance")
    paths = ["release/info/1", "release/repositories", "release/status/shop", "appconfig/shop"]
    return [*paths, "release/rollout/cart?release=4", "appconfig/cart", RUNNING_ROLLOUT]


def answers_now(client: Client, recorded: dict[str, Any]) -> dict[str, Any]:
    """Ask for the same paths. Added fields and new words for a stored reason are left out."""
    return {path: _like(client.get(f"/v1/{path}").json(), old) for path, old in recorded.items()}


def _like(new: Any, old: Any) -> Any:
    if isinstance(new, dict) and isinstance(old, dict):
        # Fields begin with a capital. The other keys are data, such as the ids of services.
        kept = (key for key in new if key in old or not key[0].isupper())
        return {key: _like(new[key], old.get(key)) for key in kept}
    if isinstance(new, list) and isinstance(old, list) and len(new) == len(old):
        return list(map(_like, new, old, strict=False))
    is_reworded = isinstance(old, str) and new == level_3.reason_of(State.APPLIED, old, "").text("")
    return old if is_reworded else new


def snapshot_of(client: Client) -> dict[str, str]:
    """Return the files in a new snapshot."""
    with tarfile.open(fileobj=io.BytesIO(client.get("/v1/snapshot").body)) as tar:
        return _escaped((each.name, file.read()) for each in tar if (file := tar.extractfile(each)))


def _rows_of(client: Client) -> dict[bytes, bytes]:
    return dict(read_dump([unquote_to_bytes(snapshot_of(client)["state.bin"])]))


def level_of_state(client: Client) -> int:
    return int.from_bytes(_rows_of(client).get(LEVEL_KEY, b"\1"))


def _escaped(pairs: Iterable[tuple[str | bytes, bytes]]) -> dict[str, str]:
    safe = ' "/:,=[]{}'
    return {quote(key, safe): quote(value, safe) for key, value in pairs}


def record(root: Path) -> StoredVersion:
    with AgentProcess(root, arguments=("-server", "-bootstrap"), config=config_for(root)) as agent:
        answers = fill(agent.client)
        snapshot = snapshot_of(agent.client)
        agent.stop()
    store_files = {
        path.name: zlib.compress(path.read_bytes(), 9)
        for path in sorted((agent.data_dir / "store").iterdir())
        if not path.name.startswith("LOG")  # RocksDB's diagnostics
    }
    with closing(RocksStore.open(agent.data_dir / "store", read_only=True)) as store:
        pairs = _escaped(store.scan(b""))
    # Left out: the explanations for operators, caches, and most of the reserve in `registrations`.
    files = _escaped(
        (str(path.relative_to(agent.data_dir)), path.read_bytes().replace(bytes(30), b""))
        for path in sorted(agent.data_dir.rglob("*"))
        if path.is_file() and path.parent.name != "store" and path.suffix != ".info"
        if path.name not in ("views", "last-good-files")
    )
    return StoredVersion(__version__, FEATURE_LEVEL, files, pairs, snapshot, answers, store_files)
