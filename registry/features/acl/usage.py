"""The calls that collect, from all servers, the permissions that a token has used.

Each server keeps its own record in memory: followers answer stale reads, and the leader changes.
Agents report the decisions of their own authorizer to any server.
"""

from typing import TYPE_CHECKING, Final, override

import msgspec

from registry.acl.permissions import Permissions
from registry.calls.base import Call, CallHandlers
from registry.errors import Permission, RegistryError, Rejected
from registry.server.acl.observer import PermissionsObserver
from registry.server.peers.members import Members
from registry.state.acl.declarations import needs
from registry.storage.store import Reader
from registry.values.acl import TokenUsage

if TYPE_CHECKING:  # client agents do not load the server
    from registry.server.consensus import ClusterConsensus
    from registry.server.peers.peers import Peers

#: Time limit for the answer of each server.
SERVER_TIMEOUT_S: Final = 3.0
#: The most permissions in one report, so that checking a report takes about a millisecond.
REPORTED_MAX: Final = 256

NOT_RECORDING: Final = 'it records nothing; set acl.mode = "observe" or acl.record_usage = true'


class ServerUsage(msgspec.Struct, frozen=True):
    """The permissions that one server has seen a token use, or why that server cannot say."""

    node: str
    usage: TokenUsage | None = None
    error: str = ""


class UsageCall(Call[TokenUsage], frozen=True, array_like=True):
    """Asks one server which permissions a token has used. Raises `Rejected` if recording is off."""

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
    """Tells a server which permissions the caller's token has used on an agent."""

    method = "acl-report-usage"

    used: tuple[Permission, ...]

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        """Check each reported permission, which also records it as used.

        So a token can report only what it is allowed to do.
        """
        if len(self.used) > REPORTED_MAX:
            raise Rejected(f"a report may have {REPORTED_MAX} entries at most")
        permissions.record(self.used)


class UsageHandlers(msgspec.Struct, frozen=True):
    """Answers the calls of this module on one server."""

    consensus: ClusterConsensus
    members: Members
    peers: Peers
    #: None unless this server records the use of permissions.
    observer: PermissionsObserver | None

    def handlers(self) -> CallHandlers:
        return {
            UsageCall: self._own_usage,
            GatherUsageCall: self._gather_usage,
            ReportUsageCall: self._acknowledge,
        }

    async def _acknowledge(self, call: ReportUsageCall) -> None:
        """Do nothing: authorizing the call has already recorded the report."""

    async def _own_usage(self, call: UsageCall) -> TokenUsage:
        if self.observer is None:
            raise Rejected(NOT_RECORDING)
        return self.observer.usage.of(call.accessor)

    async def _gather_usage(self, call: GatherUsageCall) -> list[ServerUsage]:
        answers = await self.peers.ask_each(
            (each.id for each in self.consensus.configuration.servers),
            UsageCall(call.accessor),
            limit_s=SERVER_TIMEOUT_S,
            token=call.token,
            here=self._own_usage,
        )
        names = self.members.server_names()
        found = []
        for server_id, answer in answers.items():
            name = names.get(server_id, server_id)
            if isinstance(answer, RegistryError):
                found.append(ServerUsage(name, error=str(answer)))
            else:
                found.append(ServerUsage(name, answer))
        return sorted(found, key=lambda each: each.node)
