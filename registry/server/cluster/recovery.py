"""Manual recovery: continues a cluster that has lost its quorum for good with the remaining
servers.

An operator stops all servers and puts the same `raft/peers.json` into the data directory of each
survivor:

    [{"id": "adf4238a-882b-9ddc-4a9d-5b6758e4159e", "address": "10.1.0.1:8300"},
     {"id": "8b6dda82-3103-11e7-93ae-92361f002671", "address": "10.1.0.2:8300", "non_voter": true}]

At its next start, before consensus begins, a server applies all entries in its log, committed or
not, and starts a new log after them with that list. No acknowledged write on its disk is lost. A
write that was never acknowledged may appear.

The servers that are left out still have the old list, and could outvote the recovered servers. So
the cluster gets a new id, computed from the old id and the list: all survivors compute the same id,
and ignore every other server until it is wiped (R-60). `needless_recovery` calls the recovery off
if those servers have a leader, `left_out` keeps them from starting afterwards, and `split_brain`
pauses the writes if there are two leaders all the same.

Survivors whose logs have diverged cannot both be right: a server whose entries contradict
the leader's log stops, and must be wiped too.

A recovery counts for the old id only once an entry has been applied after it. So an operator can
repeat a recovery that could commit nothing, and all survivors still compute the same id.

Source: consensus.md, R-59, R-60.
"""

import hashlib
import logging
from contextlib import suppress
from pathlib import Path

import msgspec

from registry.errors import ConfigError, InvalidText, StorageError
from registry.raft.membership import new_cluster_id
from registry.raft.messages import (
    Configuration,
    HardState,
    LogGeneration,
    Peer,
    SnapshotMeta,
    VotingRole,
)
from registry.raft.shell.disk import RECOVERED, DiskLog, EngineNotes, LeftLog, ServerIdentity
from registry.raft.shell.parts import Machine
from registry.raft.shell.snapshots import FileSnapshots
from registry.runtime.private_files import make_private_directory, remove_tree
from registry.server.cluster.former_servers import add_former_servers, read_former_servers
from registry.server.cluster.seed import lacks_seed
from registry.state.indexes import APPLIED
from registry.storage.keys import decode_u64
from registry.storage.store import Store
from registry.values.text.file_text import file_text

logger = logging.getLogger("registry.server.recovery")

PEERS_FILE = "peers.json"
INFO_FILE = "peers.info"
SNAPSHOTS = "snapshots"

#: A recovery raises the term by this much. Another survivor may have entries of later terms that
#: this server has missed. If a new leader reused such a term, different entries would look equal.
TERM_GAP = 1000

#: How many bytes of entries are applied at a time.
_APPLY_BYTES = 8 << 20

_INFO = """\
Use this directory to recover a cluster that has lost its quorum for good.

1. Stop all servers. Servers that are not in the list of step 2 cannot return with the data they
   have. Move their data directories away, which discards the writes that only they have.
2. Write a file peers.json that lists the servers to continue with, the same on each of them:

   [
     {"id": "adf4238a-882b-9ddc-4a9d-5b6758e4159e", "address": "10.1.0.1:8300", "non_voter": false},
     {"id": "8b6dda82-3103-11e7-93ae-92361f002671", "address": "10.1.0.2:8300", "non_voter": false}
   ]

   The id of a server is in the file node-id of its data directory; the address is that of its
   server port. With "non_voter" a server has no vote until a leader promotes it.
3. Put it beside this file on each of these servers, and start them. Each reads it once and
   deletes it. Changes that were in progress when the quorum was lost may take effect or be lost.
   A server that finds a leader in its old cluster does not recover, and renames the file.

A cluster on a log engine continues on Raft, without the entries that only the engine has. List only
the server with the highest index, because a majority of the servers may lack its last entries.

While a quorum is still possible, use "operator raft remove-peer" instead.
"""


class _Peer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    id: str
    address: str
    non_voter: bool = False


class OldCluster(msgspec.Struct, frozen=True):
    """The cluster that a recovery would leave."""

    #: Its id, and its id before a recovery that could commit nothing.
    ids: tuple[str, ...]
    others: tuple[Peer, ...]
    own_address: str


def cluster_to_recover(directory: Path, store: Store, server_id: str) -> OldCluster | None:
    """Return the cluster that `recover_from_file` would leave, or None if it would not. Blocks."""
    order = None
    with suppress(OSError):  # `recover_from_file` reports it
        if (directory / PEERS_FILE).exists() and (directory / INFO_FILE).exists():
            _, order = _read_order(directory / PEERS_FILE)
    if order is None:
        return None
    log = DiskLog(store)
    if log.identity is None or log.recovery == order:
        return None
    applied = store.get(APPLIED)
    former_id = log.last_used_cluster_id(decode_u64(applied) if applied else 0)
    servers = (*log.configuration.servers, *read_former_servers(directory).current())
    return OldCluster(
        ids=(log.identity.cluster_id, former_id),
        others=tuple(each for each in servers if each.id != server_id),
        own_address=next((each.address for each in servers if each.id == server_id), ""),
    )


def _read_order(peers: Path) -> tuple[bytes, str]:
    """Return the file's content, and a text that identifies this file.

    With that text, the recovery is not repeated if a crash prevents the file's deletion.
    """
    raw = peers.read_bytes()
    return raw, f"{peers.stat().st_mtime_ns} {hashlib.sha256(raw).hexdigest()}"


def recover_from_file(directory: Path, store: Store, machine: Machine, server_id: str) -> bool:
    """Perform the recovery that `directory`/peers.json requests. Returns whether there was one.

    `directory` is the server's Raft directory, created if necessary. `machine` is the state in
    `store`; no driver may run on it yet. The result is durable on return, and the file is deleted.
    Blocks.

    A file that is older than `peers.info` is deleted unread: it was not meant for this purpose
    (R-59). Raises `ConfigError`, without any change, if the file is wrong or there is nothing to
    recover.
    """
    peers = directory / PEERS_FILE
    info = directory / INFO_FILE
    try:
        make_private_directory(directory)
        if not info.exists():
            if peers.exists():
                logger.warning(
                    "deleted %s: it was there before this server's first start",
                    peers,
                )
                peers.unlink()
            info.write_text(_INFO, encoding="utf-8")
            return False
        if not peers.exists():
            return False
        raw, order = _read_order(peers)
    except OSError as error:
        raise StorageError(f"cannot use the directory {directory}: {error}") from error
    log = DiskLog(store)
    is_new = log.recovery != order
    if is_new:
        servers = read_peers(raw, log.configuration, file=str(peers))
        _validate(servers, log, server_id, file=str(peers))
        add_former_servers(directory, log.configuration.servers, servers)
        _recover(servers, order, log, store, machine, directory / SNAPSHOTS)
    # Earlier snapshots contain the old list of servers, so they must never be sent to a peer.
    remove_tree(directory / SNAPSHOTS)
    peers.unlink()
    return is_new


def read_peers(raw: bytes, known: Configuration, *, file: str) -> tuple[Peer, ...]:
    """The servers in a peers.json, sorted by id. Raises `ConfigError` for any mistake in it.

    The older format is a list of addresses. It works only for servers that `known` has at these
    addresses.
    """
    try:
        found = msgspec.json.decode(file_text(raw), type=list[_Peer | str])
    except (msgspec.DecodeError, InvalidText) as error:
        raise ConfigError(
            f"not a list of servers with id and address: {error}", file=file
        ) from error
    if len({type(peer) for peer in found}) > 1:
        raise ConfigError("either all servers are given by id and address, or none", file=file)
    servers = [_server(peer, known, file) for peer in found]
    for what in ("id", "address"):
        if len({getattr(server, what) for server in servers}) < len(servers):
            raise ConfigError(f"two servers have the same {what}", file=file)
    if not any(server.role is VotingRole.VOTER for server in servers):
        raise ConfigError("no server in it is a voter", file=file)
    return tuple(sorted(servers, key=lambda server: server.id))


def _server(peer: _Peer | str, known: Configuration, file: str) -> Peer:
    if isinstance(peer, str):
        found = next((server for server in known.servers if server.address == peer), None)
        if found is None:
            raise ConfigError(
                f"no server is known at {peer}; give its id and address instead", file=file
            )
        return Peer(found.id, found.address, VotingRole.VOTER)
    if not peer.id:
        raise ConfigError("a server has no id", file=file)
    host, _, port = peer.address.rpartition(":")
    if not host.strip("[]") or not (port.isascii() and port.isdigit() and 0 < int(port) < 1 << 16):
        raise ConfigError(f"{peer.address!r} is not an address like 10.1.0.1:8300", file=file)
    return Peer(peer.id, peer.address, VotingRole.LEARNER if peer.non_voter else VotingRole.VOTER)


def _validate(servers: tuple[Peer, ...], log: DiskLog, server_id: str, *, file: str) -> None:
    if log.is_empty or log.identity is None or lacks_seed(log):
        raise ConfigError(
            "this server has no data to recover; delete the file and let it join the others",
            file=file,
        )
    if log.identity.server_id != server_id:
        raise ConfigError(
            f"the data directory belongs to {log.identity.server_id}, not to {server_id}", file=file
        )
    if all(server.id != server_id for server in servers):
        raise ConfigError(
            f"this server ({server_id}) is not in it; list it, or empty its data directory, so "
            "that it joins as a new server",
            file=file,
        )


def _recover(
    servers: tuple[Peer, ...],
    order: str,
    log: DiskLog,
    store: Store,
    machine: Machine,
    snapshots: Path,
) -> None:
    identity = log.identity
    assert identity is not None, "validated before"
    if (pending := log.pending_install) is not None:
        machine.restore(FileSnapshots(snapshots).verified_chunks(pending))
        log.finish_install(pending)
    former_id = log.last_used_cluster_id(machine.applied_index)
    # Apply all entries on disk. Which ones are committed can no longer be found out.
    index = log.last_index()
    if log.configuration.log_generation.number > log.log_generation.number:
        # Stop at the seal of a migration: only no-ops follow it, and their indexes will be reused.
        index = log.configuration.index
    while (applied := machine.applied_index) < index:
        machine.apply(log.entries(applied + 1, index + 1, _APPLY_BYTES))
    term = log.term(index) or 0
    last_term = max(log.hard_state.term, term)
    # The cluster continues on Raft: its log engine may be the part that was lost.
    meta = SnapshotMeta(
        id=RECOVERED,
        index=index,
        term=term,
        configuration=Configuration(servers, index, LogGeneration(log.log_generation.number)),
    )
    cluster_id = new_cluster_id(servers, former_id)
    recovered = ServerIdentity(identity.server_id, cluster_id)
    left = LeftLog(log.log_generation, identity.cluster_id, index)
    # Start a new term with no vote cast, which voids any election that was in progress.
    log.recover(meta, HardState(last_term + TERM_GAP), recovered, order, former_id)
    if left.log_generation.name:
        log.note(EngineNotes(left_log=left))
    store.sync()
    logger.warning(
        "recovered by hand: index=%d cluster=%s servers=[%s]",
        index,
        recovered.cluster_id,
        " ".join(server.address for server in servers),
    )
