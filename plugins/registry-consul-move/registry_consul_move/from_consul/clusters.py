"""Requests to the agents of a datacenter, which may run Consul or the registry."""

import math
import queue
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

import msgspec

from registry.cli.command import CommandError
from registry.client import ApiError, Client, key_path
from registry.errors import RegistryError, RemoteProtocolError
from registry.membership.addresses import format_address, parse_address
from registry.membership.agent_tags import is_consul
from registry.values.members import Member

#: Consul holds a request for 7 s while it has no leader.
TIMEOUT_S = 15.0

#: The timeout for asking whether an agent runs. It is short, since the machine may be down.
PROBE_TIMEOUT_S = 3.0

#: The timeout for a snapshot. A server compresses its whole state before it sends the first byte.
SNAPSHOT_TIMEOUT_S = 600.0


#: How long to wait for a condition that should end by itself. Consul's elections take up to 10 s,
#: and gossip needs as long to find a stopped member.
PATIENCE_S = 45.0

#: How long one program may take to stop, and the other to start.
STOP_TIMEOUT_S = 60.0

#: The interval of polls. Consul has no blocking read for the state of a process or of Raft.
POLL_S = 0.05

NO_TOKEN = {"X-Consul-Token": ""}
#: Headers without credentials, for requests to client agents. The operator has not named these
#: agents, so they are not trusted with a token.
NO_CREDENTIALS = NO_TOKEN | {"Authorization": ""}


class RaftPeer(msgspec.Struct, frozen=True):
    """A server in the Raft configuration. `port` is its RPC port.

    If the server is not a gossip member, `name` holds its address.
    """

    name: str
    host: str
    port: int
    is_voter: bool = True


def read(client: Client, path: str, **parameters: Any) -> Any:
    """Return the parsed answer to a GET, or None for 404."""
    answer = client.get(path, parameters, accept=(200, 404), timeout=TIMEOUT_S)
    return answer.json() if answer.status == 200 else None


def members_of(client: Client, **parameters: Any) -> list[Member]:
    if not (members := read(client, "/v1/agent/members", **parameters)):
        raise CommandError(f"The token may read no node at {client.url}.")
    return msgspec.convert(members, list[Member])


def peers_of(client: Client) -> tuple[RaftPeer, ...]:
    """Return the Raft configuration as one server knows it."""
    peers = []
    for entry in read(client, "/v1/operator/raft/configuration", stale=True)["Servers"]:
        host, port = parse_address(entry["Address"])
        name = format_address((host, port)) if entry["Node"] == "(unknown)" else entry["Node"]
        peers.append(RaftPeer(name, host, port, entry["Voter"]))
    return tuple(sorted(peers, key=lambda peer: peer.name))


def as_answered[T](ask: Callable[[str], T], addresses: Sequence[str]) -> Iterator[T]:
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
    """Return candidate clients for the agent at `host`, assuming the HTTP port of `entry`.

    Certificates seldom name an IP address, so there is a client for each likely TLS name.
    """
    url = urlsplit(entry.url)
    if url.port is None:  # a unix socket
        return []
    names = [entry.settings.tls_server_name]
    if url.scheme == "https":
        names += [tls_name, url.hostname or ""]
    address = f"{url.scheme}://{format_address((host, url.port))}"
    return [client_at(entry, address, name) for name in dict.fromkeys(names)]


def has_quorum(peers: Iterable[RaftPeer], running: frozenset[str]) -> bool:
    voters = [peer.name in running for peer in peers if peer.is_voter]
    return 2 * sum(voters) > len(voters)


def sample(names: Sequence[str], count_max: int) -> Sequence[str]:
    """Return at most `count_max` names, evenly spaced."""
    return names[:: math.ceil(len(names) / count_max) or 1]


def join_error(server: Client, seeds: Sequence[str]) -> str:
    """Make `server` join all seeds in parallel. Returns "" at the first success, else an error."""

    def join(seed: str) -> str:
        try:
            server.put(key_path("/v1/agent/join", seed), timeout=PATIENCE_S)
        except RegistryError as error:
            return str(error)
        return ""

    for error in as_answered(join, seeds):
        if not error:
            break
    return error


def patiently[T](request: Callable[[], T]) -> T:
    """Repeat a read while the servers elect a leader, or do not know the token yet."""
    for _ in polls(PATIENCE_S):
        try:
            return request()
        except ApiError as error:
            if not error.is_transient and error.status != 403:
                raise
    return request()


def polls(seconds: float, interval_s: float = POLL_S) -> Iterator[None]:
    """Yield at once and then every `interval_s`, until `seconds` have passed."""
    deadline = time.monotonic() + seconds
    yield
    while time.monotonic() < deadline:
        time.sleep(interval_s)
        yield
