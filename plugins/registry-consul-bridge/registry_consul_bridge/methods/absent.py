"""Methods of client agents for features that this registry does not have.

Each fails with a text that names the feature. A client agent does not retry such a call, and its
watches back off to about one call a minute.
"""

from __future__ import annotations

from typing import Final, NoReturn

from .call import Call, CallError, Method, Methods

methods = Methods()

#: The reason -> the methods, by family.
_REFUSED: Final = {
    "the service mesh is not part of this registry": {
        "Catalog": "VirtualIPForService",
        "ConnectCA": "ConfigurationGet ConfigurationSet",
        "DiscoveryChain": "Get",
        "FederationState": "Get List ListMeshGateways",
        "Intention": "Apply Check Get List Match",
        "Internal": "AssignManualServiceVIPs GatewayIntentions GatewayServiceDump"
        " IntentionUpstreams IntentionUpstreamsDestination ServiceGateways ServiceTopology",
    },
    "cluster peering, a part of the service mesh, is not part of this registry": {
        "Internal": "ExportedPeeredServices ExportedServicesForPeer PeeredUpstreams",
    },
    "auto_config is not part of this registry, so give the agent a configuration file": {
        "AutoConfig": "InitialConfiguration",
    },
    "this overview is not part of this registry, whose own UI has another one": {
        "Internal": "CatalogOverview",
    },
}


def _refusal(name: str, reason: str) -> Method:
    async def refuse(call: Call) -> NoReturn:
        raise CallError(f"{name} is not served: {reason}")

    return refuse


for _reason, _families in _REFUSED.items():
    for _family, _names in _families.items():
        for _name in _names.split():
            methods[f"{_family}.{_name}"] = _refusal(f"{_family}.{_name}", _reason)
