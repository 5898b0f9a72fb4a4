"""The rules about voters, addresses, versions and strangers."""

from mutations.rule import Rule, Seed
from registry.calls.base import validate_receiver
from registry.raft.membership import next_configuration
from registry.server.cluster.autopilot import min_quorum, next_removal
from registry.server.cluster.peer_verifier import PeerVerifier
from registry.server.cluster.readiness import judge
from registry.server.cluster.reconcile import Reconciler
from registry.server.peers.addresses import AddressBook
from registry.server.peers.members import validate_level
from registry.server.peers.network import ServerNetwork
from registry.server.peers.raft_transport import RpcTransport
from registry.server.writes.levels import FeatureLevels
from registry.values.fields.levels import need_of

MEMBER_RULES = {
    "old-joiner": Rule(
        "the leader adds a server that is too old for the state",
        [(Reconciler._keeps_out, "self.machine.cluster_level", "1")],
        "server/cluster/test_joining.py::test_a_server_below_the_level_of_the_state_joins_after_its_upgrade",
    ),
    "single-removal": Rule(
        "one change removes two voters",
        [(next_configuration, "others if changed", "(others[1:] or others) if changed")],
        Seed(2, "--seconds 20 --faults removal"),
    ),
    "moved-servers": Rule(
        "Raft dials only the addresses in its configuration",
        [(AddressBook.addresses_of, "gossiped, ", "")],
        Seed(0, "--seconds 20 --servers 3 --engine raft --faults new_addresses"),
    ),
    "moved-voters": Rule(
        "the leader removes a voter that has moved, to add it again as a learner",
        [
            (
                Reconciler._change_raft,
                "if reason :=",
                "if isinstance(change, ChangeAddress) and change.id != self.facts.node_id:\n"
                "        change = Remove(id=change.id, based_on=change.based_on)\n"
                "    elif reason :=",
            )
        ],
        Seed(1, "--seconds 15 --servers 3 --faults swapped_addresses"),
    ),
    "greeting-address": Rule(
        "a greeting points the link to a peer at the address that it names",
        [
            (
                ServerNetwork._hello_error,
                "return hello_error(",
                "self.addresses.connected(hello.server_id, hello.address)\n"
                "    self.transport.address_changed(hello.server_id)\n"
                "    return hello_error(",
            )
        ],
        Seed(0, "--seconds 15 --servers 3 --faults impostor"),
    ),
    "min-quorum": Rule(
        "autopilot removes dead voters below min_quorum",
        [(next_removal, "inputs.settings.min_quorum", "-1")],
        Seed(2, "--seconds 15 --servers 3 --faults slow_restart"),
    ),
    "default-min-quorum": Rule(
        "min_quorum is 0 unless an operator sets it",
        [(min_quorum, "if chosen:", "if True:")],
        Seed(1, "--seconds 1 --servers 3 --engine raft --faults transfer second_failure"),
    ),
    "ok-to-stop": Rule(
        "ok-to-stop counts servers that are not ready",
        [(judge, "if not _problem(report, each)", "")],
        Seed(1, "--seconds 1 --servers 3 --engine raft --faults transfer slow_upgrade"),
    ),
    "feature-level": Rule(
        "the leader proposes commands that an older server does not know",
        [(validate_level, "member.feature_level < need.level", "False")],
        Seed(1, "--seconds 1 --engine raft --faults old_start"),
    ),
    "field-level": Rule(
        "a command with a new field reaches servers that drop the field",
        [(need_of, "field.need, ", "NO_NEED, ")],
        "values/test_needs.py::test_the_need_of_a_value",
    ),
    "receiver-level": Rule(
        "an agent sends a new field to a server that drops it",
        [(validate_receiver, "server.feature_level < need.level", "False")],
        "server/test_levels.py::test_no_agent_sends_a_request_to_a_server_without_its_level",
    ),
    "state-level-first": Rule(
        "the state has new data before its level keeps older servers out",
        [(FeatureLevels.require_level, "raise UpgradeOpen(need.level, need.name)", "pass")],
        "server/test_leader.py::test_a_command_above_the_level_of_the_state_waits_for_the_operator",
    ),
    "forged-leave": Rule(
        "gossip alone removes a server that still answers",
        [(PeerVerifier.change_error, '"it still answers"', "None")],
        Seed(9, "--seconds 1 --servers 3 --faults forged_gossip"),
    ),
    "stranger": Rule(
        "a server takes Raft messages from any caller that names a peer",
        [(RpcTransport.receive_notice, "not caller.is_identified", "False")],
        Seed(1, "--seconds 20 --servers 3 --engine raft --faults impostor"),
    ),
}
