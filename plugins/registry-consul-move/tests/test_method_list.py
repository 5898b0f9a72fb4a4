"""Each method that a client agent of Consul 1.7 to 1.16 calls is served, or refused by name."""

from types import SimpleNamespace

import pytest
from registry_consul_move.bridge.methods import METHODS, CallError, absent

from support.from_consul.bridge_calls import bridged

_CLIENT_METHODS = {
    "ACL": """Apply AuthMethodDelete AuthMethodList AuthMethodRead AuthMethodSet Authorize
        BindingRuleDelete BindingRuleList BindingRuleRead BindingRuleSet Bootstrap BootstrapTokens
        Get GetPolicy List Login Logout PolicyDelete PolicyList PolicyRead PolicyResolve PolicySet
        ReplicationStatus RoleDelete RoleList RoleRead RoleResolve RoleSet TokenClone TokenDelete
        TokenList TokenRead TokenSet""",
    "AutoConfig": "InitialConfiguration",
    "AutoEncrypt": "Sign",
    "Catalog": """Deregister GatewayServices ListDatacenters ListNodes ListServices NodeServiceList
        NodeServices Register ServiceList ServiceNodes VirtualIPForService""",
    "ConfigEntry": "Apply Delete Get List ResolveServiceConfig",
    "ConnectCA": "ConfigurationGet ConfigurationSet Roots Sign",
    "Coordinate": "ListDatacenters ListNodes Node Update",
    "DiscoveryChain": "Get",
    "FederationState": "Get List ListMeshGateways",
    "Health": "ChecksInState NodeChecks ServiceChecks ServiceNodes",
    "Intention": "Apply Check Get List Match",
    "Internal": """AssignManualServiceVIPs CatalogOverview EventFire ExportedPeeredServices
        ExportedServicesForPeer GatewayIntentions GatewayServiceDump IntentionUpstreams
        IntentionUpstreamsDestination KeyringOperation NodeDump NodeInfo PeeredUpstreams ServiceDump
        ServiceGateways ServiceTopology""",
    "KVS": "Apply Get List ListKeys",
    "Operator": """AutopilotGetConfiguration AutopilotSetConfiguration AutopilotState
        RaftGetConfiguration RaftRemovePeerByAddress RaftRemovePeerByID ServerHealth Usage""",
    "PreparedQuery": "Apply Execute Explain Get List",
    "Session": "Apply Get List NodeSessions Renew",
    "Status": "Leader Peers Ping",
    "Txn": "Apply Read",
}


def test_the_table_has_the_methods_of_client_agents_and_none_of_servers() -> None:
    called = {f"{family}.{name}" for family, all in _CLIENT_METHODS.items() for name in all.split()}
    assert set(METHODS) == called


async def test_a_refusal_names_the_method_and_the_missing_feature() -> None:
    async with bridged() as bridge:
        for name in absent.methods:
            with pytest.raises(CallError, match=f"^{name} is not served: .* not part of this reg"):
                await bridge.call(name)


async def test_a_read_of_ingress_gateways_is_refused_and_not_answered_with_the_service() -> None:
    async with bridged() as bridge:
        assert await bridge.call("Health.ServiceNodes", ServiceName="web", Ingress=False)
        with pytest.raises(CallError, match="ingress gateways is not served: the service mesh"):
            await bridge.call("Health.ServiceNodes", ServiceName="web", Ingress=True)


async def test_the_refusal_of_a_watch_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a client agent repeats the call at once, and fills its log."""
    waits: list[float] = []

    async def sleep(seconds: float) -> None:
        waits.append(seconds)

    monkeypatch.setattr(absent, "asyncio", SimpleNamespace(sleep=sleep))
    async with bridged() as bridge:
        for name, wait_ns in (("Intention.Match", 0), ("ConnectCA.Roots", 600 * 10**9)):
            with pytest.raises(CallError, match="service mesh"):
                await bridge.call(name, MaxQueryTime=wait_ns)
    assert waits == [0, absent.WATCH_DELAY_S]
