"""The text that an agent prints on standard output when it starts."""

from registry import __version__
from registry.config.encryption import dials_only_tls, encrypts_gossip, requires_certificates
from registry.config.values import AgentConfig
from registry.config.web_ui import serves_ui, ui_address


def start_banner(config: AgentConfig, node_id: str) -> str:
    """Return the settings of this agent, with right-aligned names, and the address of the web
    UI."""
    ports = config.open_ports
    for_clients = _listed(HTTP=ports.http, HTTPS=ports.https, DNS=ports.dns)
    for_agents = _listed(LAN=ports.serf_lan, WAN=ports.serf_wan)
    # A client agent has no server port, so only its HTTPS API can require certificates.
    incoming = requires_certificates(config) if config.server else config.tls.https.verify_incoming
    outgoing = dials_only_tls(config)
    lines = {
        "Version": f"'{__version__}'",
        "Node ID": f"'{node_id}'",
        "Node name": f"'{config.node_name}'",
        "Datacenter": f"'{config.datacenter}' (Segment: '{'<all>' if config.server else ''}')",
        "Server": f"{_yes(config.server)} (Bootstrap: {_yes(config.bootstrap)})",
        "Client Addr": f"[{config.client_addr}] ({for_clients})",
        "Cluster Addr": f"{config.advertise_addr} ({for_agents})",
        "Encrypt": f"Gossip: {_yes(encrypts_gossip(config))}, TLS-Outgoing: "
        f"{_yes(outgoing)}, TLS-Incoming: {_yes(incoming)}",
    }
    if config.acl.observes:
        lines["ACL"] = "observe mode, rules are NOT enforced"
    width = max(map(len, lines)) + 2
    facts = "\n".join(f"{name.rjust(width)}: {value}" for name, value in lines.items())
    address = ui_address(config) if serves_ui(config) else ""
    ui = f"==> Web UI: {address}\n" if address else ""
    return (
        f"==> Starting registry agent...\n{facts}\n\n{ui}"
        "==> Log data will now stream in as it occurs:\n"
    )


def _listed(**ports: int) -> str:
    return ", ".join(f"{name}: {port}" for name, port in ports.items() if port > 0) or "no ports"


def _yes(value: bool) -> str:
    return str(value).lower()
