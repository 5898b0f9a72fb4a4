"""The calls that bring together the rights which a token has used.

Each server keeps its own record in memory: followers answer stale reads, and the leader changes.
Agents report the decisions of their own gate to any server.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

import msgspec

from registry.acl.rights import Rights
from registry.errors import Need, RegistryError, Rejected
from registry.server.rpc.calls import Call, with_token
from registry.state.access import needs
from registry.storage.store import Reader
from registry.values.acl import TokenUsage

if TYPE_CHECKING:
    from registry.server.server import Server

#: Time limit for the answer of each server.
SERVER_TIMEOUT_S: Final = 3.0
#: Needs in one report. Checking them takes about a millisecond.
REPORTED_MAX: Final = 256

NOT_RECORDING: Final = 'it records nothing; set acl.mode = "observe" or acl.record_usage = true'


class ServerUsage(msgspec.Struct, frozen=True):
    """The record of one server, or the reason why it is missing."""

    node: str
    usage: TokenUsage | None = None
    error: str = ""


class UsageCall(Call[TokenUsage], frozen=True, array_like=True):
    """Asks one server for its record of a token. Raises `Rejected` if it has no records."""

    method = "acl-usage"
    authorize = needs("acl", "read")

    accessor: str


class GatherUsageCall(Call[list[ServerUsage]], frozen=True, array_like=True):
    """Makes a server send a `UsageCall` with `token` to all servers of its datacenter."""

    method = "acl-gather-usage"
    takes_s = SERVER_TIMEOUT_S
    authorize = needs("acl", "read")

    accessor: str
    token: str


class ReportUsageCall(Call[None], frozen=True, array_like=True):
    """Reports what the caller's token has used on an agent."""

    method = "acl-report-usage"

    used: tuple[Need, ...]

    def authorize(self, rights: Rights, reader: Reader) -> None:
        """The check is the whole effect: a token can only report what it could do itself."""
        if len(self.used) > REPORTED_MAX:
            raise Rejected(f"a report may have {REPORTED_MAX} entries at most")
        rights.record(self.used)


async def acknowledge(server: Server, call: ReportUsageCall) -> None:
    """The gate has already recorded the report."""


async def own_usage(server: Server, call: UsageCall) -> TokenUsage:
    if server.gate is None or server.gate.observer is None:
        raise Rejected(NOT_RECORDING)
    return server.gate.observer.usage.of(call.accessor)


async def gather_usage(server: Server, call: GatherUsageCall) -> list[ServerUsage]:
    names = server.server_names()
    question = UsageCall(call.accessor)

    async def ask(server_id: str) -> ServerUsage:
        name = names.get(server_id, server_id)
        try:
            if server_id == server.driver.server_id:
                return ServerUsage(name, await own_usage(server, question))
            async with asyncio.timeout(SERVER_TIMEOUT_S):
                connection = await server.network.pool.connect(server.address_of(server_id))
                return ServerUsage(name, await question.send(with_token(connection, call.token)))
        except (RegistryError, TimeoutError) as problem:
            return ServerUsage(name, error=str(problem) or "it did not answer in time")

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(ask(each.id)) for each in server.driver.configuration.servers]
    return sorted((task.result() for task in tasks), key=lambda each: each.node)
