"""Reads the log of a stopped Consul server with the user's own Consul program.

Only Consul can apply its log. It is started twice on a copy. The first time it reports the servers
in the log. The second time a `peers.json` makes it write the whole log into a snapshot, as for a
recovery. It has a new id, so it calls no other server. Both times it ends by itself before it
serves anything, because its directory `serf` is a file.

That recovery crashes on a write that Consul has split into several entries (over 512 KiB), unless
a snapshot already has it.
"""

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from registry.config.data_dir import FENCE_FILE
from registry.errors import StorageError
from registry.raft.messages import LogPosition, Peer, VotingRole
from registry.runtime import start_state

PROGRAM_VARIABLE = "REGISTRY_CONSUL_PROGRAM"
#: A copy of the Consul program in the data directory, which survives a change of the container's
#: image.
PROGRAM_FILE = "consul-program"

MOUNTS = Path("/proc/self/mountinfo")

#: The time limit for one run of Consul. It is enough to read a state of some gigabytes.
_RUN_LIMIT_S = 600

_CONFIGURATION = re.compile(r"[Ii]nitial configuration\b[^[\n]*\[((?:\{Suffrage:.*\})?)\]")
_SERVER = re.compile(r"\{Suffrage:(\w+) ID:(\S+) Address:([^\s}]+)")
_FAILURE = re.compile(r"^(?:panic: |==> (?!Starting|Log data)|\s*\* |.*\[ERROR\]).*", re.MULTILINE)


class ConsulLog(NamedTuple):
    position: LogPosition
    servers: tuple[Peer, ...]
    #: Consul's `state.bin` after applying all entries of its log, committed or not.
    state: Path


def installed_program(data_dir: Path) -> str | None:
    """Return the path of Consul, or None. Raises `StorageError` if a configured path cannot run."""
    kept = data_dir.absolute() / PROGRAM_FILE
    if named := start_state.environment().get(PROGRAM_VARIABLE) or (
        str(kept) if kept.exists() else ""
    ):
        if found := shutil.which(named):
            return os.path.abspath(found)
        raise StorageError(f"{named} cannot be run; name Consul's program in {PROGRAM_VARIABLE}")
    for folder in os.get_exec_path(start_state.environment()):
        if (found := shutil.which("consul", path=folder)) and not _is_script(found):
            return os.path.abspath(found)
    return None


def find_program(data_dir: Path) -> str:
    """Return the path of Consul, or raise `StorageError` with instructions for providing it."""
    if found := installed_program(data_dir):
        return found
    kept = data_dir.absolute() / PROGRAM_FILE
    container = _container_id() or "CONTAINER"
    raise StorageError(
        f"{data_dir} belongs to a Consul server, and moving it needs the program that ran there. "
        f"Nothing was changed. Name it in {PROGRAM_VARIABLE}, or copy it to {kept}, and start "
        "again. With Docker, put in the image that you have replaced: "
        f"docker run --rm --volumes-from {container} --entrypoint cp CONSUL_IMAGE "
        f"/bin/consul {shlex.quote(str(kept))} && docker start {container}"
    )


def _container_id() -> str | None:
    """Find the container's id in the path from which Docker mounts `/etc/hostname`."""
    with suppress(OSError):
        if found := re.search(rb"/([0-9a-f]{64})/hostname /etc/hostname ", MOUNTS.read_bytes()):
            return found[1][:12].decode()
    return None


def _is_script(path: str) -> bool:
    """Whether the file is a script. In our image, the script `consul` runs the registry."""
    with open(path, "rb") as file:
        return file.read(2) == b"#!"


def read_log(program: str, data_dir: Path, scratch: Path) -> ConsulLog | None:
    """Read Consul's log, or return None if the server never was part of a cluster.

    `scratch` is an empty directory. Raises `StorageError` and `OSError`.
    """
    raft = scratch / "raft"
    peers = scratch / FENCE_FILE
    shutil.copytree(data_dir / "raft", raft, ignore=shutil.ignore_patterns("peers.*", "lost+found"))
    (raft / "peers.info").touch()
    (scratch / "serf").touch()
    output = _run(program, scratch)
    if (servers := servers_in(output)) is None:
        raise _failure(program, output)
    if not servers:
        return None
    before = set(raft.glob("snapshots/*"))
    peers.write_text(json.dumps([{"id": str(uuid.uuid4()), "address": "127.0.0.1:1"}]))
    output = _run(program, scratch)
    written = set(raft.glob("snapshots/*")) - before
    if peers.exists() or len(written) != 1:
        raise _failure(program, output)
    snapshot = written.pop()
    meta = json.loads((snapshot / "meta.json").read_bytes())
    return ConsulLog(LogPosition(meta["Term"], meta["Index"]), servers, snapshot / "state.bin")


def servers_in(output: str) -> tuple[Peer, ...] | None:
    """Return the Raft configuration that Consul logs at its start, or None if it has not."""
    if (line := _CONFIGURATION.search(output)) is None:
        return None
    servers = tuple(
        Peer(server_id, address, VotingRole.VOTER if suffrage == "Voter" else VotingRole.LEARNER)
        for suffrage, server_id, address in _SERVER.findall(line[1])
    )
    return servers if len(servers) == line[1].count("{") else None


def _run(program: str, scratch: Path) -> str:
    # Reserve a free port by keeping a socket bound to it. Consul can still listen on the port,
    # because both sockets set SO_REUSEADDR and ours does not listen.
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return _run_on_port(program, scratch, reserved.getsockname()[1])


def _run_on_port(program: str, scratch: Path, port: int) -> str:
    config: dict[str, Any] = {
        "server": True,
        "node_name": "copy",
        "data_dir": str(scratch),
        "bind_addr": "127.0.0.1",
        "ports": {"server": port, "serf_wan": -1, "http": -1, "dns": -1},
        "disable_update_check": True,
    }
    if not (scratch / "raft/raft.db").exists():
        # Name the backend, so that a Consul too old for it fails instead of starting an empty log.
        config["raft_logstore"] = {"backend": "wal"}
    (file := scratch / "config.json").write_text(json.dumps(config))
    inherited = {
        name: it for name, it in start_state.environment().items() if not name.startswith("CONSUL_")
    }
    try:
        with _agent_api() as address:
            return subprocess.run(
                [program, "agent", f"-config-file={file}"],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                # If the program turns out to be the registry, this keeps it from starting itself
                # again.
                env=inherited | {PROGRAM_VARIABLE: os.devnull, "CONSUL_HTTP_ADDR": address},
                timeout=_RUN_LIMIT_S,
                check=False,
            ).stdout.decode(errors="replace")
    except subprocess.TimeoutExpired:
        return f"==> it has not ended after {_RUN_LIMIT_S} s"


@contextmanager
def _agent_api() -> Iterator[str]:
    """Run a fake agent API that answers `/v1/agent/self`, and yield its address.

    Consul 1.22 and later ask there for their bind address when an entry needs a virtual IP. Without
    an answer, the recovery drops that entry, and still succeeds.
    """

    def serve() -> None:
        with suppress(OSError):
            while True:
                caller, _ = listener.accept()
                with caller, suppress(OSError):
                    caller.settimeout(10)
                    caller.recv(4096)
                    caller.sendall(b'HTTP/1.0 200 OK\r\n\r\n{"Config": {"BindAddr": "127.0.0.1"}}')

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            with suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)  # ends `accept`


def _failure(program: str, output: str) -> StorageError:
    reason = " ".join(" ".join(_FAILURE.findall(output)[:3]).split())[:400] or "it gave no reason"
    return StorageError(
        f"{program} cannot read a copy of Consul's log ({reason}). Consul's data is unchanged. "
        f"Name the version that ran here in {PROGRAM_VARIABLE}. If it is that one, start Consul, "
        "run `consul snapshot save -stale FILE` at each server to compact its log, and move again"
    )
