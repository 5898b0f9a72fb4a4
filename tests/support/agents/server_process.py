"""A server with consensus, state and RPC on a real storage engine, without gossip, HTTP and DNS.

For tests that kill servers: `python -m support.agents.server_process --help`.
"""

import argparse
import logging
from pathlib import Path

import uvloop

from registry.raft.messages import Configuration
from registry.raft.messages import Peer as RaftServer
from registry.raft.shell.disk import ServerIdentity, bootstrap, holds_raft_state
from registry.raft.shell.settings import RaftSettings
from registry.server.server import Server
from registry.storage.rocks import RocksStore
from support.agents.hosts import server_without_agent, settings_of


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path, required=True, help="the data directory")
    parser.add_argument("--id", required=True, help="which of the peers this is")
    parser.add_argument("--peer", action="append", required=True, help="id=host:port, each server")
    parser.add_argument("--election-timeout-ms", type=int, default=1000)
    given = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(message)s")
    peers = [RaftServer(*peer.split("=", 1)) for peer in given.peer]
    server = _make(given.id, peers, given.data, given.election_timeout_ms)
    uvloop.run(_run(server))


def _make(server_id: str, peers: list[RaftServer], data: Path, election_timeout_ms: int) -> Server:
    address = next(peer.address for peer in peers if peer.id == server_id)
    store = RocksStore.open(data / "store")
    if not holds_raft_state(store):
        bootstrap(store, Configuration(tuple(peers)), ServerIdentity(server_id, ""))
    raft = RaftSettings(election_timeout_ms=election_timeout_ms)
    snapshots = data / "snapshots"
    settings = settings_of(server_id, server_id, address, raft=raft, snapshot_directory=snapshots)
    return server_without_agent(settings, store)


async def _run(server: Server) -> None:
    await server.run()


if __name__ == "__main__":
    main()
