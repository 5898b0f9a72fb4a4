"""With no token or a weak one, no method shows or changes what the rules do not allow.

The objects, the rules and the judge are those of `tests/security/test_leaks.py`.
"""

import json
from collections.abc import Iterator
from typing import Any

import pytest
from registry_consul_move.bridge import codec
from registry_consul_move.bridge.methods import METHODS, CallError, absent, answer

from support.access.guarded import ACL, ROOT, guarded_thread
from support.from_consul.bridge_calls import caller
from support.leaks import canaries
from support.leaks.canaries import Site, fill
from support.leaks.cluster import GOSSIP_KEY, new_key, write_keys
from support.leaks.oracle import OracleRule, permits
from support.leaks.search import LeakSearch, canaries_in
from support.plugins.plugin_context import ContextKeeper
from support.runs.campaign import size
from support.runs.seeds import seed_from

pytestmark = [pytest.mark.slow, pytest.mark.essential]

TOKENS = size(4, 300)
SEED = seed_from("REGISTRY_LEAK_SEED")

Row = tuple[str, dict[str, Any]]


def _rows(methods: str, **arguments: Any) -> list[Row]:
    return [(method, arguments) for method in methods.split()]


_ENTRY = {"Kind": "service-defaults", "Entry": {"Name": "<service>", "Protocol": "tcp"}}
_KEY = {"Key": "<key>", "Value": "new"}

#: `<own>` is the token of the call.
READS = (
    *_rows("ACL.TokenRead", TokenIDType="accessor", TokenID="<accessor>", Expanded=True),
    *_rows("ACL.TokenRead", TokenIDType="secret", TokenID="<own>", AllowStale=True),
    *_rows("ACL.GetPolicy ACL.Get", ACL="<own>"),
    *_rows("ACL.PolicyResolve ACL.ReplicationStatus ACL.Authorize ACL.List ACL.TokenList"),
    *_rows("ACL.PolicyList ACL.RoleList ACL.BindingRuleList ACL.AuthMethodList"),
    *_rows("ACL.PolicyRead ACL.RoleRead", PolicyID="<policy_id>", RoleID="<role_id>"),
    *_rows("ACL.PolicyRead ACL.RoleRead", PolicyName="<policy>", RoleName="<role>"),
    *_rows("ACL.BindingRuleRead", BindingRuleID="<rule>"),
    *_rows("ACL.AuthMethodRead", AuthMethodName="<method>"),
    *_rows("Catalog.ListDatacenters Catalog.ListNodes Catalog.ListServices Catalog.ServiceList"),
    *_rows("Catalog.NodeServices Catalog.NodeServiceList Health.NodeChecks", Node="<node>"),
    *_rows("Coordinate.Node Internal.NodeInfo Session.NodeSessions", Node="<node>"),
    *_rows("Catalog.ServiceNodes Health.ServiceNodes", ServiceName="<service>"),
    *_rows("Health.ServiceChecks", ServiceName="<service>"),
    *_rows("ConfigEntry.Get ConfigEntry.List", Kind="ingress-gateway", Name="<gateway>"),
    *_rows("ConfigEntry.ResolveServiceConfig", Name="<service>"),
    *_rows("Coordinate.ListDatacenters Coordinate.ListNodes Session.List PreparedQuery.List"),
    *_rows("Health.ChecksInState", State="any"),
    *_rows("Internal.NodeDump Internal.ServiceDump Status.Leader Status.Peers Status.Ping"),
    *_rows("Internal.KeyringOperation", Operation="list"),
    *_rows("KVS.Get", Key="<key>"),
    *_rows("KVS.List KVS.ListKeys", Key="<prefix>", Prefix="<prefix>"),
    *_rows("Operator.AutopilotGetConfiguration Operator.AutopilotState Operator.ServerHealth"),
    *_rows("Operator.RaftGetConfiguration Operator.Usage"),
    *_rows("PreparedQuery.Get", QueryID="<query_id>"),
    *_rows("PreparedQuery.Explain", QueryIDOrName="<token_query>"),
    # To know the name of a query is to know its service.
    *_rows("PreparedQuery.Execute", QueryIDOrName="<query>", Known="<service>"),
    *_rows("Session.Get Session.Renew", SessionID="<session>"),
    *_rows("Txn.Read", Ops=[{"KV": {"Verb": "get", "DirEnt": {"Key": "<key>"}}}]),
)

#: In an order in which the master token can make them all.
WRITES = (
    *_rows("ACL.TokenSet ACL.TokenClone", ACLToken={"AccessorID": "<accessor>"}),
    *_rows("ACL.PolicySet", Policy={"ID": "<policy_id>", "Name": "new"}),
    *_rows("ACL.RoleSet", Role={"ID": "<role_id>", "Name": "new"}),
    *_rows("ACL.BindingRuleSet", BindingRule=canaries.RULE),
    *_rows("ACL.AuthMethodSet", AuthMethod=canaries.METHOD | {"Description": "new"}),
    *_rows("ACL.Apply", Op="set", ACL={"Type": "management"}),
    *_rows("ACL.Apply", Op="delete", ACL={"ID": "<legacy>"}),
    *_rows("ACL.TokenDelete", TokenID="<accessor>"),
    *_rows("ACL.PolicyDelete ACL.RoleDelete", PolicyID="<policy_id>", RoleID="<role_id>"),
    *_rows("ACL.BindingRuleDelete", BindingRuleID="<rule>"),
    *_rows("ACL.AuthMethodDelete", AuthMethodName="<method>"),
    *_rows("ConfigEntry.Apply ConfigEntry.Delete", **_ENTRY),
    *_rows("Coordinate.Update", **canaries.COORDINATE),
    *_rows("Internal.EventFire", Name="<event>", Payload="\udc80"),  # an empty struct
    *_rows("Internal.KeyringOperation", Operation="install", Key="<other_key>"),
    *_rows("KVS.Apply", Op="set", DirEnt=_KEY),
    *_rows("Txn.Apply", Ops=[{"KV": {"Verb": "delete", "DirEnt": _KEY}}]),
    *_rows("Operator.AutopilotSetConfiguration", Config={"MaxTrailingLogs": 7}),
    *_rows("PreparedQuery.Apply", Op="update", Query=canaries.QUERY | {"ID": "<query_id>"}),
    *_rows("PreparedQuery.Apply", Op="delete", Query={"ID": "<query_id>"}),
    *_rows("Session.Apply", Op="destroy", Session={"ID": "<session>"}),
    *_rows("Catalog.Register Catalog.Deregister", Node="<node>", Address="192.0.2.9"),
)

#: These fail for the master token, too.
REFUSED = (
    *_rows("ACL.PolicyResolve", PolicyIDs=["<policy_id>"]),
    *_rows("ACL.RoleResolve", RoleIDs=["<role_id>"]),
    *_rows("ACL.Bootstrap ACL.BootstrapTokens ACL.Logout"),
    *_rows("AutoEncrypt.Sign ConnectCA.Sign ConnectCA.Roots"),  # `auto_encrypt` is off
    *_rows("ACL.Login", Auth={"AuthMethod": "<method>", "BearerToken": "forged"}),
    *_rows("Operator.RaftRemovePeerByID Operator.RaftRemovePeerByAddress", ID="x", Address="x"),
)


class BridgeSearch(LeakSearch):
    keeper: ContextKeeper

    async def call(self, row: Row, site: Site, token: str) -> tuple[bool, set[str]]:
        """Return whether the call succeeds, and the canaries that it has learned."""
        sent = fill({**row[1], "Token": "<own>"}, site | {"own": token})
        arguments = codec.encode(json.loads(sent))
        try:
            reply = await answer(self.keeper.context, caller(), row[0], arguments)
            is_done = True
            text = reply.decode("latin-1")
        except CallError as error:
            is_done, text = False, str(error)
        found = (canaries_in(text) - canaries_in(sent)) & self._canaries.keys()
        return is_done, found | ({GOSSIP_KEY} if GOSSIP_KEY in text else set())

    def weak_tokens(self) -> Iterator[tuple[str, list[OracleRule]]]:
        """No token, an unknown one, and some that may write only what does not exist."""
        yield "", []
        yield "9e3b1f52-7c4d-4a68-b0e1-5f2a8c6d4e97", []
        for _ in range(TOKENS):
            rules = [
                rule._replace(level="read") if rule.level == "write" else rule
                for rule in self._rules()
            ]
            yield self._token(rules), rules

    def may_see(self, rules: list[OracleRule], canary: str) -> bool:
        if any(canary in rule.name for rule in rules):  # a token can read its own rules
            return True
        return permits(rules, self._canaries.get(canary, ("", "keyring::read"))[1])


@pytest.fixture(scope="module")
def search(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BridgeSearch]:
    root = tmp_path_factory.mktemp("bridge")
    keeper = ContextKeeper()
    keys = {
        "encrypt": GOSSIP_KEY,
        "secrets": {"key_file": write_keys(root / "keys", new_key())},
        # A call without a token must not get the default token of the server.
        "acl": ACL | {"tokens": dict.fromkeys(("master", "agent", "default"), ROOT)},
    }
    arguments = ("server", "-server", "-bootstrap")
    with guarded_thread(root, *arguments, plugins={"keeper": keeper}, **keys) as agent:
        search = BridgeSearch([agent], SEED)
        search.keeper = keeper
        search.prepare()
        yield search


def test_each_method_has_a_row() -> None:
    assert {row[0] for row in (*READS, *WRITES, *REFUSED)} == METHODS.keys() - absent.methods.keys()


async def test_weak_tokens_learn_and_change_nothing(search: BridgeSearch) -> None:
    tokens = list(search.weak_tokens())
    before = search.state()
    for token, rules in tokens:
        site = search.random.choice(search.sites)[0]
        for row in (*READS, *WRITES, *REFUSED):
            is_done, learned = await search.call(row, site, token)
            where = f"REGISTRY_LEAK_SEED={SEED} {row} {rules}"
            assert not [each for each in learned if not search.may_see(rules, each)], where
            assert row in READS or not is_done or row[0] == "Txn.Apply", where
    assert search.state() == before


async def test_the_rows_work_for_the_master_token(search: BridgeSearch) -> None:
    """Otherwise the test above could pass because of wrong arguments."""
    site = search.sites[-1][0]
    seen: set[str] = set()
    for row in (*READS, *WRITES):
        is_done, learned = await search.call(row, site, ROOT)
        assert is_done, row
        seen |= learned
    hidden = {kind for kind in canaries.SHOWN_BY if site[kind][-12:] not in seen}
    of_releases = {"app", "setting", "override", "file", "password", "message"}
    assert hidden <= {"event", "payload", *of_releases}  # no method reads these
