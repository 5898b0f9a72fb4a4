"""Tries the RPC ports of servers from where the client agents are.

An agent that is told to join an address connects to it, and its error says how far it got. An RPC
port speaks no gossip, so the join always fails and changes nothing.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit

from registry.cli.command import CommandError, fails_as
from registry.cli.from_consul.clusters import NO_CREDENTIALS, PROBE_TIMEOUT_S, TIMEOUT_S, facts_of
from registry.cli.from_consul.comparison import sample
from registry.cli.from_consul.steps import OldServer
from registry.client import ApiError, Client, key_path
from registry.errors import RegistryError
from registry.membership.addresses import format_address
from registry.membership.agent_tags import is_client
from registry.values.members import Member, MemberStatus

#: How many clients are tried without being named.
GUESSES_MAX = 32


def blocked_servers(
    entry: Client, urls: Sequence[str], members: Sequence[Member], servers: Sequence[OldServer]
) -> dict[str, list[str]]:
    """Return, for each client that can be asked, the servers that it cannot connect to.

    It asks `entry` if that is a client, those at `urls`, and others at the port of `entry`.
    Raises `CommandError` if one of `urls` cannot be asked.
    """
    clients = {
        each.name: each.address
        for each in members
        if is_client(each.tags) and each.status is MemberStatus.ALIVE
    }
    agents: dict[str, tuple[Client, Mapping[str, str]]] = {}
    if (url := urlsplit(entry.url)).port is not None:
        for name in sample(list(clients), GUESSES_MAX):
            address = f"{url.scheme}://{format_address((clients[name], url.port))}"
            agents[name] = Client(entry.settings._replace(address=address)), NO_CREDENTIALS
    if (name := facts_of(entry)["Config"]["NodeName"]) in clients:
        agents[name] = entry, {}
    for address in urls:
        with fails_as(f"Error asking the client at {address}"):
            agent = Client(entry.settings._replace(address=address))
            if (name := facts_of(agent)["Config"]["NodeName"]) not in clients:
                raise CommandError(f"{address} is not a client agent of this pool.")
        agents[name] = agent, {}
    with ThreadPoolExecutor(len(agents) or 1) as pool:
        asked = {name: pool.submit(_ask, name, *agents[name], servers) for name in agents}
    return {name: found for name, each in asked.items() if (found := each.result()) is not None}


def _ask(
    name: str, agent: Client, headers: Mapping[str, str], servers: Sequence[OldServer]
) -> list[str] | None:
    with suppress(RegistryError, LookupError, TypeError), ThreadPoolExecutor() as pool:
        facts = agent.get("/v1/agent/self", headers=headers, timeout=PROBE_TIMEOUT_S).json()
        if facts["Config"]["NodeName"] == name:
            results = pool.map(partial(_connects, agent, headers), servers)
            return [it.name for it, connects in zip(servers, results, strict=True) if not connects]
    return None


def _connects(agent: Client, headers: Mapping[str, str], server: OldServer) -> bool:
    path = key_path("/v1/agent/join", format_address(server.address))
    try:
        agent.put(path, headers=headers, timeout=TIMEOUT_S)  # Consul tries for 10 s
    except ApiError as error:
        if "Failed to join" not in error.text:
            raise
        return "dial tcp" not in error.text
    return True
