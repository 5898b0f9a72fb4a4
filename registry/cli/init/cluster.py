"""The content of the files for a new cluster: the recommended configuration of `security.md`."""

import ipaddress
import json
import uuid
from pathlib import Path
from typing import Any, NamedTuple

from msgspec import Struct

from registry.runtime.certificates import new_certificate, new_key, public_key

DOMAIN = "consul"
HTTPS_PORT = 8501

#: The directories of an agent on its host, as in the unit for systemd.
CONFIG_DIR, DATA_DIR = Path("/etc/registry.d"), Path("/var/lib/registry")

#: The files that all servers, or all clients, share. An agent reads them after its `agent.json`.
SERVER_SETTINGS, CLIENT_SETTINGS = "server.json", "client.json"

#: The audit log shares a disk with the data, so it has a limit: about 250 MB.
_AUDIT_ROTATION = {"rotate_bytes": 25_000_000, "rotate_max_files": 10}

#: Programs repeat these requests all day, so their lines would soon displace those of the writes.
#: `check/update` stays in the log, because it can also fail a check.
_AUDIT_FILTERS = {
    "lookups": {
        "operations": ["GET"],
        "endpoints": ["/v1/health/*", "/v1/agent/health/*", "/v1/catalog/*"],
    },
    "heartbeats": {
        "operations": ["PUT"],
        "endpoints": ["/v1/agent/check/pass/*", "/v1/session/renew/*", "/v1/lease/renew"],
    },
}

#: The comment after a key in `admin/secrets.keys` that only older snapshots need.
RETIRED = "# retired"

#: The policy with which the servers of secondary datacenters copy the primary's tokens.
REPLICATION_POLICY = "registry-init-replication"

#: The content of each file, by its name.
Files = dict[str, str]


class Host(Struct, frozen=True):
    name: str  # of the node
    address: str  # an IP address; with "", a client agent uses its only private address
    is_server: bool

    @property
    def is_local(self) -> bool:
        """Whether its agent runs on this machine."""
        return bool(self.address) and ipaddress.ip_address(self.address).is_loopback

    @property
    def settings_file(self) -> str:
        return SERVER_SETTINGS if self.is_server else CLIENT_SETTINGS

    @property
    def url_address(self) -> str:
        return f"[{self.address}]" if ":" in self.address else self.address

    @property
    def https_url(self) -> str:
        return f"https://{self.url_address}:{HTTPS_PORT}"


class Primary(Struct, frozen=True):
    """How the servers of a secondary datacenter reach the primary datacenter."""

    datacenter: str
    addresses: tuple[str, ...]
    replication_token: str


class Cluster(Struct, frozen=True, omit_defaults=True):
    """What the configurations of all agents share. Hosts that are added later need it too."""

    datacenter: str
    servers: tuple[Host, ...]
    bootstrap_expect: int
    gossip_key: str
    dns_token: str
    primary: Primary | None = None  # None in the primary datacenter itself


class Secrets(NamedTuple):
    """The secrets of a cluster, as file contents. Only the administrator has all of them."""

    authority: str
    authority_key: str
    management_token: str
    secrets_keys: str


def new_id() -> str:
    """Return a random secret of a token."""
    return str(uuid.uuid4())


def dns_token(cluster: Cluster) -> dict[str, Any]:
    """Return the body for `PUT /v1/acl/token`: read on nodes, services and prepared queries."""
    return {
        "SecretID": cluster.dns_token,
        "Description": _description(cluster, "DNS of all agents"),
        "TemplatedPolicies": [{"TemplateName": "builtin/dns"}],
    }


def agent_token(cluster: Cluster, node: str, secret: str) -> dict[str, Any]:
    """Return the body for `PUT /v1/acl/token`: write on this node, and read on services."""
    return {
        "SecretID": secret,
        "Description": _description(cluster, f"Agent {node}"),
        "NodeIdentities": [{"NodeName": node, "Datacenter": cluster.datacenter}],
    }


def replication_token(cluster: Cluster, primary: Primary) -> dict[str, Any]:
    """Return the body for `PUT /v1/acl/token`: read and write on all tokens and policies."""
    return {
        "SecretID": primary.replication_token,
        "Description": _description(cluster, "ACL replication"),
        "Policies": [{"Name": REPLICATION_POLICY}],
    }


def _description(cluster: Cluster, purpose: str) -> str:
    """Name a secondary datacenter, because all datacenters share one list of tokens."""
    return f"{purpose} in {cluster.datacenter}" if cluster.primary else purpose


def keys_in_use(text: str) -> str:
    """Return the lines of `admin/secrets.keys` without the retired keys, for the servers."""
    return "".join(line for line in text.splitlines(keepends=True) if RETIRED not in line)


def cli_files(cluster: Cluster, secrets: Secrets) -> Files:
    """Return a certificate for clients of the HTTPS API, and its key."""
    return _certificate_files("cli", cluster, secrets, addresses=[])


def shared_files(cluster: Cluster, secrets: Secrets) -> Files:
    """Return the initial `server.json` and `client.json`, which the operator may edit.

    Security settings are in each `agent.json` instead, because copying a host's directory may leave
    out the link to these files.
    """
    server = {
        "server": True,
        "ports": {"https": HTTPS_PORT},
        "auto_encrypt": {"allow_tls": True},
        "ui_config": {"enabled": True},
    }
    if cluster.primary is None:
        server["acl"] = {"tokens": {"initial_management": secrets.management_token.strip()}}
    client = {"auto_encrypt": {"tls": True}}
    return {SERVER_SETTINGS: _json(server), CLIENT_SETTINGS: _json(client)}


def host_files(
    cluster: Cluster, secrets: Secrets, host: Host, token: str, config_dir: Path, data_dir: Path
) -> Files:
    """Return one agent's own files. `config_dir` and `data_dir` are paths on its host."""
    config = _agent_config(cluster, host, token, config_dir, data_dir)
    if cluster.primary:
        config["primary_datacenter"] = cluster.primary.datacenter
    if not host.is_server:
        return {"ca.pem": secrets.authority, "agent.json": _json(config)}
    config["tls"]["defaults"] |= {
        "cert_file": str(config_dir / "server.pem"),
        "key_file": str(config_dir / "server-key.pem"),
    }
    if cluster.primary:
        config |= {"retry_join_wan": cluster.primary.addresses, "retry_interval_wan": "3s"}
        # With copies of the tokens, this datacenter works while the primary is down.
        config["acl"]["enable_token_replication"] = True
        config["acl"]["tokens"]["replication"] = cluster.primary.replication_token
    # With `bootstrap_expect = 1`, an added server that reaches no other starts a second cluster.
    founds_another = cluster.bootstrap_expect == 1 and len(cluster.servers) > 1
    config |= {
        "bootstrap_expect": 0 if founds_another else cluster.bootstrap_expect,
        "addresses": {"https": host.address},
        "secrets": {"key_file": str(config_dir / "secrets.keys")},
    }
    return {
        "ca.pem": secrets.authority,
        "agent.json": _json(config),
        "secrets.keys": keys_in_use(secrets.secrets_keys),
        **_certificate_files("server", cluster, secrets, ["127.0.0.1", host.address]),
    }


def with_servers(text: str, address: str, before: Cluster, after: Cluster) -> str:
    """Return the `agent.json` of the host at `address`, with the servers of `after` to join.

    The operator's own entries stay. A list that names none of the former servers is the operator's
    own, and does not change.
    """
    config = json.loads(text)
    listed = config.get("retry_join")
    former = [each.url_address for each in before.servers if each.address != address]
    wanted = [each.url_address for each in after.servers if each.address != address]
    if not isinstance(listed, list) or (listed and not any(each in former for each in listed)):
        return text
    changed = [each for each in listed if each in wanted or each not in former]
    changed += [each for each in wanted if each not in changed]
    return text if changed == listed else _json(config | {"retry_join": changed})


def audit_settings(data_dir: Path) -> dict[str, Any]:
    """Return the section `audit` of an agent that keeps its data in `data_dir`."""
    sink = {"path": str(data_dir / "audit.json"), **_AUDIT_ROTATION}
    return {"enabled": True, "sink": {"file": sink}, "filter": _AUDIT_FILTERS}


def _agent_config(
    cluster: Cluster, host: Host, token: str, config_dir: Path, data_dir: Path
) -> dict[str, Any]:
    config = {
        "node_name": host.name,
        "datacenter": cluster.datacenter,
        "data_dir": str(data_dir),
        "bind_addr": host.address or "0.0.0.0",
        # Plain HTTP and DNS are not encrypted, so they stay on loopback.
        "client_addr": host.address if host.is_local else "127.0.0.1",
        "retry_join": [each.url_address for each in cluster.servers if each != host],
        "retry_interval": "3s",
        "encrypt": cluster.gossip_key,
        "tls": {
            "defaults": {
                "ca_file": str(config_dir / "ca.pem"),
                "verify_incoming": True,
                "verify_outgoing": True,
                "verify_server_hostname": True,
            }
        },
        "acl": {
            "enabled": True,
            "default_policy": "deny",
            "enable_token_persistence": True,
            "tokens": {"agent": token, "dns": cluster.dns_token},
        },
        "audit": audit_settings(data_dir),
    }
    if host.is_local:
        return config | {"pid_file": f"{data_dir}.pid", "performance": {"raft_multiplier": 1}}
    return config


def _certificate_files(
    kind: str, cluster: Cluster, secrets: Secrets, addresses: list[str]
) -> Files:
    key = new_key()
    name = f"{kind}.{cluster.datacenter}.{DOMAIN}"
    certificate = new_certificate(
        secrets.authority,
        secrets.authority_key,
        public_key(key),
        name=name,
        # A shorter life would protect little: the key lies beside a token that may change all
        # permissions, and that never expires.
        lifetime=None,
        dns_names=[name, "localhost"],
        addresses=addresses,
        serves=kind == "server",
    )
    return {f"{kind}.pem": certificate, f"{kind}-key.pem": key}


def _json(config: dict[str, Any]) -> str:
    return json.dumps(config, indent=2) + "\n"
