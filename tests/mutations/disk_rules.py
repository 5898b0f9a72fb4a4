"""The rules about files, disks that hang, and copies of disks."""

from mutations.rule import Rule, Seed
from registry.agent import identity
from registry.agent.local import record_file
from registry.agent.node import AgentNode
from registry.membership.shell.files import PoolFiles
from registry.raft.shell.group_commit import GroupCommit
from registry.raft.shell.leader_snapshots import LeaderSnapshots
from registry.raft.shell.startup import CoreStartup
from registry.raft.shell.transitions import Transitions
from registry.server.cluster.rejoin import Rejoin
from registry.server.peers.addresses import AddressBook
from registry.server.peers.network import ServerNetwork
from registry.storage.rocks import RocksStore

DISK_RULES = {
    "clone-greeting": Rule(
        "the greeting of a clone points the links to its original at the clone",
        [
            (
                ServerNetwork._identify,
                "reason = await",
                "vars(self.addresses)[hello.server_id] = hello.address\n"
                "    self.transport.address_changed(hello.server_id)\n"
                "    reason = await",
            ),
            (AddressBook.address_of, "return", "return vars(self).get(server_id) or"),
            (
                AddressBook.addresses_of,
                "found =",
                "found = [vars(self)[server_id]] if server_id in vars(self) else",
            ),
        ],
        Seed(0, "--seconds 1 --servers 3 --engine raft --faults transfer cloned_server"),
    ),
    "only-instance": Rule(
        "a clone keeps running beside its original",
        [(Rejoin.validate_only_instance, "sorted(elsewhere)", "()")],
        Seed(0, "--seconds 1 --servers 3 --engine raft --faults transfer cloned_server"),
    ),
    "unreached-original": Rule(
        "a blank server removes a live original that it cannot reach",
        [(Rejoin.validate_only_instance, "if unreached:", "if False:")],
        "server/cluster/test_rejoin.py"
        "::test_a_blank_server_does_not_remove_an_original_that_it_cannot_reach",
    ),
    "torn-gossip-line": Rule(
        "gossip appends its next fact to a torn line",
        [(PoolFiles._read, "if strange:", "if False:")],
        "membership/shell/test_files.py::test_a_torn_line_does_not_spoil_the_next_one",
    ),
    "stranded-reads": Rule(
        "a leader whose disk hangs keeps its confirmed reads when it steps down",
        [(Transitions.change_role, "self._reads.leadership_lost(core.leader_id)", "pass")],
        Seed(2, "--seconds 10 --servers 3 --engine raft --faults hanging_disk"),
    ),
    "deposed-sender": Rule(
        "a deposed leader goes on sending its snapshot, in the term of that moment",
        [
            (Transitions.change_role, "self._compaction.leadership_lost()", "pass"),
            (LeaderSnapshots._new_sending, "leadership.is_over", "False"),
            (LeaderSnapshots._new_sending, "leadership.term", "self._core.term"),
        ],
        Seed(1, "--seconds 20 --servers 3 --engine raft --faults broken_snapshot"),
    ),
    "received-snapshots": Rule(
        "a follower keeps the snapshots that it has installed",
        [(GroupCommit._complete, "self._compaction.drop_snapshot(ready.snapshot)", "pass")],
        Seed(2, "--seconds 10 --servers 3 --engine raft --faults broken_snapshot"),
    ),
    "log-sync": Rule(
        "a write is acknowledged while only the kernel has it",
        [(RocksStore.sync, "flush_wal(True)", "flush_wal(False)")],
        "storage/test_rocks.py::test_failed_sync_is_final",
    ),
    "record-checksum": Rule(
        "an agent accepts a registration with a flipped bit",
        [(record_file._read_line, "found[1] != checksum(line[1 : found.start()])", "False")],
        Seed(8, "--seconds 30 --servers 1 --faults damaged_file failing_files"),
    ),
    "torn-record": Rule(
        "an agent takes a torn last registration for damage, and does not start",
        [(record_file._is_torn, "return", "return False and")],
        Seed(3, "--seconds 60 --servers 1 --faults torn_write failing_files"),
    ),
    "sync": Rule(
        "group commit does not reach the disk",
        [(GroupCommit._sync, "self._parts.store.sync()", "pass")],
        Seed(0, "--seconds 20 --faults crash_all --engine raft"),
    ),
    "state-sync": Rule(
        "a crash undoes the last command in the state of an idle server, however old it is",
        [(GroupCommit._sync_state, "self._start_sync()", "pass")],
        "raft/test_driver.py::TestOneServer"
        "::test_the_last_command_becomes_durable_in_the_state_without_a_further_one",
    ),
    "wiped-id": Rule(
        "a server with a wiped store votes under its old id",
        [(identity.server_id, "str(uuid.uuid4())", "node_id(data_dir)")],
        Seed(3, "--seconds 30 --servers 3 --engine raft --faults wiped_disk"),
    ),
    "copied-disk": Rule(
        "a server that returns from a backup votes at once",
        [(CoreStartup._may_have_forgotten, "bool(others)", "False")],
        Seed(1, "--seconds 30 --servers 3 --engine raft --faults older_disk"),
    ),
    "zombie": Rule(
        "an agent goes on after its consensus has ended",
        [
            (AgentNode._fail, "self.failure is None", "False"),
            (AgentNode._run_vital, "raise", "return"),
        ],
        Seed(0, "--seconds 20 --servers 3 --faults failing_disk"),
    ),
}
