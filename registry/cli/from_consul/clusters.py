"""Requests to the two clusters: Consul's, the source, and ours, the target."""

from __future__ import annotations

import base64
import io
import queue
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, BinaryIO, TypeVar
from urllib.parse import urlsplit

import msgspec

from registry.cli.command import CommandError
from registry.cli.from_consul.signing import ForeignPlan, is_signed, signed
from registry.cli.from_consul.steps import Leader, OldServer, Plan
from registry.client import AgentUnreachable, ApiError, Client, Response, Settings
from registry.errors import RegistryError, RemoteProtocolError
from registry.membership.addresses import format_address, parse_address
from registry.membership.agent_tags import is_consul, read_any_server
from registry.values.consul_report import PLAN_KEY
from registry.values.members import Member
from registry.values.server_profile import ServerProfile

T = TypeVar("T")

#: Consul holds a request for 7 s while it has no leader.
TIMEOUT_S = 15.0

#: For an agent that may have been stopped with its machine.
PROBE_TIMEOUT_S = 3.0

#: A server compresses its whole state before it sends the first byte.
SNAPSHOT_TIMEOUT_S = 600.0

PLAN_PATH = f"/v1/kv/{PLAN_KEY}"

NO_TOKEN = {"X-Consul-Token": ""}
#: For client agents that the operator has not named. Any of those machines could keep a secret.
NO_CREDENTIALS = NO_TOKEN | {"Authorization": ""}

START_EMPTY = (
    "Keep clients away from the new servers, and start them again with empty data directories, "
    "joined only to each other."
)


class AnotherRun(CommandError):
    def __init__(self) -> None:
        super().__init__(
            "Another `from-consul run` has taken over the switch. Leave it to that one."
        )


def read(client: Client, path: str, **parameters: Any) -> Any:
    """Return the parsed answer to a GET, or None for 404."""
    answer = client.get(path, parameters, accept=(200, 404), timeout=TIMEOUT_S)
    return answer.json() if answer.status == 200 else None


def members_of(client: Client, **parameters: Any) -> list[Member]:
    if not (members := read(client, "/v1/agent/members", **parameters)):
        raise CommandError(f"The token may read no node at {client.url}.")
    return msgspec.convert(members, list[Member])


def profiles_of(client: Client) -> list[ServerProfile]:
    """Return what each of our servers says about itself."""
    if (profiles := read(client, "/v1/internal/servers")) is None:
        raise CommandError(f"The agent at {client.url} is older than this command.")
    return sorted(msgspec.convert(profiles, list[ServerProfile]), key=lambda each: each.name)


def stale_plan_of(client: Client, signer: Settings | None = None) -> Plan | None:
    """Return the plan as one server has it, which needs no leader; None if not of `signer`."""
    answer = client.get(PLAN_PATH, {"stale": True}, accept=(200, 404), timeout=TIMEOUT_S)
    with suppress(ForeignPlan):
        return _read_plan(answer, signer)[0]
    return None


def peers_of(client: Client) -> tuple[OldServer, ...]:
    """Return the Raft configuration as one of Consul's servers knows it."""
    peers = []
    for entry in read(client, "/v1/operator/raft/configuration", stale=True)["Servers"]:
        host, port = parse_address(entry["Address"])
        name = format_address((host, port)) if entry["Node"] == "(unknown)" else entry["Node"]
        peers.append(OldServer(name, host, port, entry["Voter"]))
    return tuple(sorted(peers, key=lambda peer: peer.name))


def servers_in(members: Iterable[Member], *, of_consul: bool) -> list[OldServer]:
    """Return Consul's servers in a pool, or ours, unless they have left."""
    return [
        OldServer(member.name, member.address, server.port)
        for member in members
        if not member.status.is_gone
        and is_consul(member.tags) == of_consul
        and (server := read_any_server(member.tags))
    ]


def is_in_use(client: Client) -> bool:
    """Whether the token can see a key or a service, and no switch is under way."""
    keys = read(client, "/v1/kv/", keys=True, separator="/") or ()
    services = read(client, "/v1/catalog/services").keys() - {"consul"}
    return PLAN_KEY not in keys and bool(keys or services)


def gossip_keys_of(client: Client) -> frozenset[str] | None:
    """Return the keys of the LAN pool, or None if a member has not answered."""
    with suppress(RegistryError):
        pools = read(client, "/v1/operator/keyring", **{"local-only": "true"})
        return frozenset(key for pool in pools if not pool["WAN"] for key in pool["Keys"])
    return None


def as_answered(ask: Callable[[str], T], addresses: Sequence[str]) -> Iterator[T]:
    """Ask all addresses at once, and yield the results as they come. `ask` must not raise.

    The caller may stop early: the threads do not keep the process from ending.
    """
    results: queue.SimpleQueue[T] = queue.SimpleQueue()
    for address in addresses:
        threading.Thread(target=lambda to=address: results.put(ask(to)), daemon=True).start()
    for _ in addresses:
        yield results.get()


def runs_consul(facts: Mapping[str, Any]) -> bool:
    """Whether this answer to `/v1/agent/self` is Consul's."""
    return is_consul(facts["Member"]["Tags"])


def facts_of(client: Client, timeout_s: float = TIMEOUT_S) -> dict[str, Any]:
    """Return the answer to `/v1/agent/self`."""
    facts = client.get("/v1/agent/self", timeout=timeout_s).json()
    if not isinstance(facts, dict) or not {"Config", "Member", "Stats"} <= facts.keys():
        raise RemoteProtocolError(f"{client.url} is not the HTTP API of an agent")
    return facts


def client_at(entry: Client, address: str, tls_name: str) -> Client:
    """Return a client for another agent, with the token and the certificates of `entry`."""
    return Client(entry.settings._replace(address=address, tls_server_name=tls_name))


def guesses(entry: Client, host: str, tls_name: str) -> list[Client]:
    """Return clients for the agent at `host`, if it has the HTTP port of `entry`.

    Certificates seldom name an address, so each name that the agent may have gets a client.
    """
    url = urlsplit(entry.url)
    if url.port is None:  # a unix socket
        return []
    names = [entry.settings.tls_server_name]
    if url.scheme == "https":
        names += [tls_name, url.hostname or ""]
    address = f"{url.scheme}://{format_address((host, url.port))}"
    return [client_at(entry, address, name) for name in dict.fromkeys(names)]


def key_written_since(client: Client, since: int) -> str:
    """Return a key that an application has written after this index, or ""."""
    top = client.get(
        "/v1/kv/", {"keys": True, "separator": "/"}, accept=(200, 404), timeout=TIMEOUT_S
    )
    if top.index <= since:
        return ""
    for entry in client.kv_list(""):
        is_released = since and entry["LockIndex"] and not entry.get("Session")  # by a TTL
        if entry["ModifyIndex"] > since and not is_released and entry["Key"] != PLAN_KEY:
            return str(entry["Key"])
    return ""


def _leads(facts: Mapping[str, Any]) -> bool:
    return bool(facts["Stats"].get("raft", {}).get("state") == "Leader")


def _read_plan(answer: Response, signer: Settings | None) -> tuple[Plan | None, int]:
    if answer.status == 404:
        return None, 0
    entry = answer.json()[0]
    try:
        plan = msgspec.json.decode(value := base64.b64decode(entry["Value"] or ""), type=Plan)
    except msgspec.MsgspecError as error:
        raise CommandError(f"The switch needs the key {PLAN_KEY}. Move its value away.") from error
    if signer and not is_signed(value, plan, signer):
        raise ForeignPlan(PLAN_KEY)
    return plan, entry["ModifyIndex"]


class Source:
    """Consul's cluster, through any of its agents or a load balancer."""

    def __init__(self, settings: Settings) -> None:
        self.client = Client(settings)
        #: The server that answered last as the `Leader`.
        self.direct = self.client

    def leader(self, plan: Plan | None) -> Leader | None:
        """Return the server that leads, or else the one that the plan names, if it answers."""
        clients = [self.direct, self.client]
        if plan is not None:
            clients.insert(1, client_at(self.client, plan.leader_url, plan.leader_tls_name))
        for client in {each.settings: each for each in clients}.values():
            # A server that has restarted without a quorum knows no token, and reads no key.
            with suppress(AgentUnreachable, ApiError):
                if leader := self._leader_through(client, plan):
                    return leader
        return None

    def _leader_through(self, client: Client, plan: Plan | None) -> Leader | None:
        timeout_s = PROBE_TIMEOUT_S if plan else TIMEOUT_S  # nothing is stopped without a plan
        facts = facts_of(client, timeout_s)
        if not runs_consul(facts):
            return None
        if _leads(facts) or facts["Stats"]["consul"].get("leader_addr") == "":
            leader = self._as_leader(client, facts)
            named = plan or leader.plan
            return leader if leader.is_leading or (named and named.leader == leader.name) else None
        if address := client.get("/v1/status/leader", timeout=timeout_s).json():
            tls_name = f"server.{facts['Config']['Datacenter']}.consul"
            for guess in guesses(self.client, parse_address(address)[0], tls_name):
                with suppress(AgentUnreachable):
                    if _leads(other := facts_of(guess, timeout_s)) and runs_consul(other):
                        return self._as_leader(guess, other)
        return None

    def _as_leader(self, client: Client, facts: Mapping[str, Any]) -> Leader:
        raft = facts["Stats"]["raft"]
        is_idle = raft["fsm_pending"] == "0" and raft["applied_index"] == raft["commit_index"]
        plan = stale_plan_of(client, client.settings)
        self.direct = client
        return Leader(
            name=facts["Config"]["NodeName"],
            is_leading=_leads(facts),
            last_log_term=int(raft["last_log_term"]),
            commit_index=int(raft["commit_index"]),
            applied_index=int(raft["applied_index"]) if is_idle else None,
            event_time=int(facts["Stats"]["serf_lan"]["event_time"]),
            peers=peers_of(client),
            plan=plan,
        )

    def write_plan(self, plan: Plan) -> None:
        self.direct.put(PLAN_PATH, body=signed(plan, self.client.settings), timeout=TIMEOUT_S)

    def save(self, file: BinaryIO) -> None:
        """Fill the file with a snapshot of the server's own state, which needs no leader."""
        pieces = self.direct.stream("/v1/snapshot", {"stale": True}, timeout=SNAPSHOT_TIMEOUT_S)
        file.seek(0)
        file.truncate()
        file.writelines(pieces)
        file.flush()


class Target(Client):
    """The new cluster. The restore replaces its tokens, so a denied request tries the source's."""

    def __init__(self, settings: Settings, source: Settings) -> None:
        super().__init__(settings)
        self._signer = source
        restored = settings._replace(token=source.token, token_file=source.token_file)
        self._clients: Sequence[Client] = (Client(settings), Client(restored))

    def request(self, *arguments: Any, **more: Any) -> Response:
        first, second = self._clients
        try:
            return first.request(*arguments, **more)
        except ApiError as error:
            if error.status != 403:
                raise
        if isinstance(body := more.get("body"), io.IOBase):
            body.seek(0)
        answer = second.request(*arguments, **more)
        self._clients = (second, first)
        self.settings = second.settings
        return answer

    def plan(self) -> tuple[Plan | None, int]:
        """Return the plan and its modify index."""
        consistent = {"consistent": True}
        answer = self.get(PLAN_PATH, consistent, accept=(200, 404), timeout=TIMEOUT_S)
        return _read_plan(answer, self._signer)

    def written_key(self) -> str:
        """Return a key that a client has written since the plan or the restore, or ""."""
        plan = self.get(PLAN_PATH, accept=(200, 404), timeout=TIMEOUT_S)
        since = plan.index if plan.status == 200 else 0  # no answer is older than the last restore
        return key_written_since(self, since)

    def replace_plan(self, plan: Plan, index: int) -> int:
        """Write the plan if the key has this modify index, and return the new one.

        Raises `CommandError` if a client has written a key since the last change of the plan.
        """
        if key := self.written_key():
            raise CommandError(
                f"A client has written to the new servers, such as the key {key}. {START_EMPTY}"
            )
        # A write that changes nothing would keep the index, so the flags count the writes.
        value = base64.b64encode(signed(plan, self._signer)).decode()
        write = {"Verb": "cas", "Key": PLAN_KEY, "Value": value, "Index": index, "Flags": index + 1}
        answer = self.put(
            "/v1/txn", json_body=[{"KV": write}], accept=(200, 409), timeout=TIMEOUT_S
        )
        if answer.status == 409:
            raise AnotherRun
        return int(answer.json()["Results"][0]["KV"]["ModifyIndex"])

    def restore(self, file: BinaryIO, plan_index: int) -> None:
        """Restore a snapshot, unless the plan has changed."""
        file.seek(0)
        condition = {"key": PLAN_KEY, "cas": plan_index}
        if self.put("/v1/snapshot", condition, body=file, accept=(200, 409)).status == 409:
            raise AnotherRun
