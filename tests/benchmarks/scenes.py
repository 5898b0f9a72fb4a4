"""The set-ups that rows run in. Each function starts agents and returns them as a `Side`."""

import base64
import json
import random
import uuid
from collections.abc import Callable
from dataclasses import replace

from benchmarks.agents import MASTER, Agent, Bench, Config, Fleet, poll
from benchmarks.sides import Side
from registry.cli.init.cluster import audit_settings

#: The tokens of 200 applications. The first one is also the agents' default token.
TOKENS = [str(uuid.UUID(int=random.Random(n).getrandbits(128), version=4)) for n in range(200)]

GOSSIP_KEY = bytes(range(32))

_RULES = """\
key_prefix "app<<i>>/" { policy = "write" }
service_prefix "" { policy = "read" }
service "app<<i>>" { policy = "write" }
node_prefix "" { policy = "read" }
session_prefix "" { policy = "write" }"""


def one_server(fleet: Fleet) -> Side:
    """One server that also speaks HTTPS."""
    return _single(fleet, {})


def acl_server(fleet: Fleet) -> Side:
    """One server with access control and 200 tokens."""
    return _with_tokens(_single(fleet, _acl("server")))


def three_servers(fleet: Fleet, more: Callable[[], Config] = dict) -> Side:
    """Three servers with TLS, encrypted gossip, access control and 200 tokens.

    `more` is called for each agent, and returns further settings.
    """
    config = {"server": True, "bootstrap_expect": 3, **secure(fleet.bench, "server")}
    first = fleet.start(config | more())
    for _ in range(2):
        fleet.start(config | {"retry_join": [first.ip]} | more())
    address = first.ready().get("/v1/status/leader")
    leader = next(each for each in fleet.servers if address.startswith(f"{each.ip}:"))
    return _with_tokens(Side(fleet, leader, leader))


def cluster(fleet: Fleet, more: Callable[[], Config] = dict) -> Side:
    """Three servers, and a client agent that gets the load."""
    side = three_servers(fleet, more)
    side = replace(side, front=start_client(side, **more()).ready())
    # A client agent picks its server by chance. Both sides start with a follower, as two in three
    # do. The agent may move later; `cpu_us_by_agent` in the results shows which server worked.
    for _ in range(5):
        if _server_of_front(side) is not side.back:
            break
        side.front.restart()
        side.front.ready()
    return side


def init_cluster(fleet: Fleet) -> Side:
    """A `cluster` whose agents have the audit log of `registry init`. Consul has no audit log."""
    if not fleet.program.version().startswith("registry"):
        return cluster(fleet)
    return cluster(fleet, lambda: {"audit": audit_settings(fleet.bench.new_directory())})


def start_client(side: Side, **config: object) -> Agent:
    """Start a further client agent for `three_servers`."""
    return side.fleet.start(secure(side.bench, "client") | {"retry_join": [side.back.ip]} | config)


def _single(fleet: Fleet, config: Config) -> Side:
    alone = {"server": True, "bootstrap_expect": 1, "performance": {"raft_multiplier": 1}}
    server = fleet.start(alone | _tls(fleet.bench, "server") | config).ready()
    return Side(fleet, server, server)


def _server_of_front(side: Side) -> Agent:
    """Return the server that works most for stale reads of the client agent."""
    servers = side.fleet.servers
    pids = [server.pid for server in servers]
    used = side.generate(path="/v1/kv/ready?stale", tokens=[MASTER], count=300, conns=1, pids=pids)
    assert used.cpu
    return servers[used.cpu.index(max(used.cpu))]


def _with_tokens(side: Side) -> Side:
    """Give each application a policy of its own, which writes only below its own prefix."""
    side = replace(side, tokens=TOKENS)
    poll("access control", lambda: side.back.put("/v1/acl/token", {"Description": "probe"}))
    policy = json.dumps({"Name": "app<<i>>", "Rules": _RULES})
    side.prepare(path="/v1/acl/policy", body=policy, count=len(TOKENS), conns=8)
    token = json.dumps({"SecretID": "<<i|l>>", "Policies": [{"Name": "app<<i>>"}]})
    side.prepare(path="/v1/acl/token", body=token, list=TOKENS, count=len(TOKENS), conns=8)
    foreign = side.generate(method="PUT", path="/v1/kv/app1/x", tokens=TOKENS[:1], count=1, conns=1)
    if ": 403" not in foreign.error:
        raise RuntimeError("a token wrote below the prefix of another")
    return side


def _tls(bench: Bench, role: str) -> Config:
    return {
        "ca_file": str(bench.directory / "ca.pem"),
        "cert_file": str(bench.directory / f"{role}.pem"),
        "key_file": str(bench.directory / f"{role}.key"),
        "ports": {"serf_wan": -1, "https": 8501},
    }


def _acl(role: str) -> Config:
    tokens = {"agent": MASTER, "default": TOKENS[0]}
    if role == "server":
        tokens["master"] = MASTER
    acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    return {"primary_datacenter": "dc1", "acl": acl}


def secure(bench: Bench, role: str) -> Config:
    """Return the keys for TLS, gossip and access control of a "server" or a "client"."""
    return {
        **_tls(bench, role),
        **_acl(role),
        "verify_incoming_rpc": True,
        "verify_outgoing": True,
        "verify_server_hostname": True,
        "encrypt": base64.b64encode(GOSSIP_KEY).decode(),
    }
