"""Methods of client agents for features that this registry does not have.

Each fails with a text that names the feature.
"""

import asyncio
from functools import partial
from typing import Final, NoReturn

from .call import Call, CallError, Methods

methods = Methods()

NO_MESH: Final = "the service mesh is not part of this registry"

#: Delay the refusal of a blocking query by this time. Otherwise one sidecar's watches would retry
#: three times a second, and the client agent logs each failure.
WATCH_DELAY_S: Final = 10.0

#: The refused methods: {reason: {RPC service: method names}}.
_REFUSED: Final = {
    NO_MESH: {
        "Catalog": "GatewayServices VirtualIPForService",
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


async def refuse(name: str, reason: str, call: Call) -> NoReturn:
    await asyncio.sleep(min(WATCH_DELAY_S, call.argument("MaxQueryTime", int) / 1e9))
    raise CallError(f"{name} is not served: {reason}")


for _reason, _families in _REFUSED.items():
    for _family, _names in _families.items():
        for _name in _names.split():
            methods[f"{_family}.{_name}"] = partial(refuse, f"{_family}.{_name}", _reason)
