"""The file `cluster-id`, in which a client agent remembers its cluster across restarts.

The first line is the id. The other lines have the address and name of the servers, by which the
agent recognizes servers that were rebuilt (`registry.membership.serf.clusters`).
"""

import asyncio
import logging
from pathlib import Path
from urllib.parse import quote, unquote

from registry.errors import Corrupt, StorageError
from registry.membership.addresses import format_address
from registry.membership.agent_tags import cluster_of, is_cluster_id, is_server
from registry.runtime.checksummed_files import crc_path, read_checksummed, write_checksummed
from registry.values.members import Member, MemberStatus
from registry.values.sizes.bounded_dict import BoundedDict

logger = logging.getLogger("registry.agent")

FILE_NAME = "cluster-id"

#: The number of servers to remember. The oldest is dropped.
SERVERS_MAX = 16

_RESET = "this agent adopts the first cluster that it joins"


class ClusterFile:
    """Tracks the cluster id and the servers in the LAN pool. `run` writes each change to disk."""

    def __init__(self, node_name: str, data_dir: Path | None) -> None:
        """Read the file. Raises `StorageError`."""
        self._node_name = node_name
        self._path = data_dir / FILE_NAME if data_dir else None
        self._changed = asyncio.Event()
        self.id = ""
        #: The gossip address of each server, by name.
        self.servers = BoundedDict[str, str](SERVERS_MAX)
        #: Whether `servers` still lists the previous cluster. The list stays until a server of the
        #: new cluster is seen, because rebuilt servers are recognized by comparing with it.
        self._has_former_servers = False
        if self._path is not None:
            try:
                self._read(self._path)
            except OSError as error:
                raise StorageError(f"cannot read {self._path}: {error}") from error

    def _read(self, path: Path) -> None:
        text = read_checksummed(
            path, lambda raw: raw.decode(errors="replace"), f"then {_RESET}", _RESET
        )
        if text is None:
            if crc_path(path).exists():
                # Only the checksum file is left, so `cluster-id` was deleted. Forget the stored
                # gossip members too, or the agent would rejoin the old cluster through them.
                (path.parent / "serf" / "local.snapshot").unlink(missing_ok=True)
                crc_path(path).unlink()
            return
        self.id, *lines = text.strip().split("\n")
        if not is_cluster_id(self.id):
            raise Corrupt(f"{path} does not begin with a cluster id. Delete it, then {_RESET}")
        for line in lines:
            address, _, name = line.partition(" ")
            self.servers[unquote(name)] = address

    def member_changed(self, member: Member) -> None:
        cluster = cluster_of(member.tags)
        if not cluster or member.status is not MemberStatus.ALIVE:
            return
        address = format_address((member.address, member.port))
        if member.name == self._node_name and cluster != self.id:
            logger.info("this agent is part of a cluster: cluster=%s", cluster)
            self.id = cluster
            self._has_former_servers = True
            self._changed.set()
        elif cluster != self.id:
            return  # a member of another cluster, as seen during a leave
        elif is_server(member.tags):
            self._note_server(member.name, address)

    def _note_server(self, name: str, address: str) -> None:
        if self._has_former_servers:
            self._has_former_servers = False
            self.servers.clear()
        if self.servers.get(name) != address:
            self.servers[name] = address
            self._changed.set()

    def task_failed(self, error: Exception) -> None:
        """Let the next `run` write the file again."""
        self._changed.set()

    async def run(self) -> None:
        while self._path is not None:
            await self._changed.wait()
            self._changed.clear()
            servers = (f"{address} {quote(name)}" for name, address in self.servers.items())
            content = "\n".join([self.id, *servers, ""]).encode()
            try:
                await asyncio.to_thread(write_checksummed, self._path, content)
            except OSError as error:
                logger.warning("cannot store the cluster id: file=%s error=%s", self._path, error)
