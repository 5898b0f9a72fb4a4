"""The variables of Bitnami's image of Consul, which our image refuses.

An agent that ignored them would run alone, or without encryption. Only exact names count:
Kubernetes sets CONSUL_PORT and many others for a service whose name begins with `consul`.
"""

from collections.abc import Mapping, Sequence

#: The flag or setting that replaces each variable, by its name without `CONSUL_`.
REPLACEMENTS = {
    "AGENT_MODE": "-server",
    "BIND_ADDR": "-bind",
    "BOOTSTRAP_EXPECT": "-bootstrap-expect",
    "CLIENT_LAN_ADDRESS": "-client",
    "DATACENTER": "-datacenter",
    "DISABLE_HOST_NODE_ID": "-disable-host-node-id",
    "DISABLE_KEYRING_FILE": "-disable-keyring-file",
    "DNS_PORT_NUMBER": "-dns-port",
    "DOMAIN": "-domain",
    "ENABLE_UI": "-ui",
    "GOSSIP_ENCRYPTION": "-encrypt",
    "GOSSIP_ENCRYPTION_KEY": "-encrypt",
    "HTTP_PORT_NUMBER": "-http-port",
    "HTTPS_PORT_NUMBER": "-https-port",
    "NODE_NAME": "-node",
    "RAFT_MULTIPLIER": "performance.raft_multiplier",
    "RETRY_JOIN": "-retry-join",
    "RETRY_JOIN_ADDRESS": "-retry-join",
    "RETRY_JOIN_WAN_ADDRESS": "-retry-join-wan",
    "RPC_PORT_NUMBER": "-server-port",
    "SERF_LAN_ADDRESS": "-serf-lan-bind",
    "SERF_LAN_PORT_NUMBER": "-serf-lan-port",
    "SERVER_MODE": "-server",
    "UI": "-ui",
}
_VARIABLES = {
    f"CONSUL_{name}{suffix}": replacement
    for name, replacement in REPLACEMENTS.items()
    for suffix in ("", "_FILE")
} | {
    "CONSUL_BIND_INTERFACE_FILE": "CONSUL_BIND_INTERFACE",
    "CONSUL_LOCAL_CONFIG_FILE": "-config-file",
}


def validate_variables(command: Sequence[str], environment: Mapping[str, str]) -> None:
    """Raise `ValueError` if variables of Bitnami's image are set, which the agent would ignore.

    A variable is accepted if `command` has the matching flag, as in `-node=$(CONSUL_NODE_NAME)`.
    """
    flags = {f"-{word.partition('=')[0].lstrip('-')}" for word in command if word.startswith("-")}
    ignored = [
        f"{name} (use {replacement})"
        for name, replacement in _VARIABLES.items()
        if environment.get(name) and replacement not in flags
    ]
    if ignored:
        raise ValueError(
            f"this image does not read the Bitnami image's variables; remove {', '.join(ignored)}"
        )
