"""The calls that collect the findings of the self-checks (`registry.agent.self_checks`)."""

from typing import override

import msgspec

from registry.acl.permissions import Permissions
from registry.calls.base import Call
from registry.errors import PermissionDenied
from registry.state.acl.declarations import needs
from registry.storage.store import Reader
from registry.values.findings import HIDDEN_CHECK, Finding

#: Shown in place of the findings that a token may not see. An empty list would look healthy.
HIDDEN = Finding(
    check=HIDDEN_CHECK,
    severity="unknown",
    text="The registry has found a problem that this token is not allowed to read.",
    remedy="Use a token with operator:read, node:read and service:read.",
)


class OwnFindings(msgspec.Struct, frozen=True):
    found: list[Finding]
    #: The settings that must be equal on all servers. Secret keys appear only as digests.
    settings: dict[str, str] = {}
    #: Whether the server leads, and so has also run the leader's checks.
    leads: bool = False


class OwnFindingsCall(Call[OwnFindings], frozen=True, array_like=True):
    """Asks a server to run its self-checks and return the findings."""

    method = "own-findings"
    authorize = needs("acl", "write")  # the answer is not filtered
    ignores_token = True  # token lookups need a leader, and this call must work without one


class Findings(msgspec.Struct, frozen=True):
    found: list[Finding]
    #: The names of the servers, which `visible_to` needs for filtering.
    servers: tuple[str, ...] = ()

    def visible_to(self, permissions: Permissions) -> list[Finding]:
        is_operator = permissions.would_allow("operator", "", "read")

        def is_shown(it: Finding) -> bool:
            is_known = not it.node or (is_operator and it.node in self.servers)
            return (
                (is_operator or it.is_public)
                and (is_known or permissions.would_allow("node", it.node, "read"))
                and (not it.service or permissions.would_allow("service", it.service, "read"))
            )

        problems = (each for each in self.found if each.severity != "note")
        hides = any(not (each.is_public or is_shown(each)) for each in problems)
        return [*filter(is_shown, self.found), *([HIDDEN] if hides else [])]


class AllFindingsCall(Call[Findings], frozen=True, array_like=True):
    """Asks any server for the findings of all servers.

    `is_fresh` runs the checks again, and needs operator read.
    """

    method = "findings"
    ignores_token = True  # token lookups need a leader, and this call must work without one

    is_fresh: bool = False

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        if self.is_fresh and not permissions.would_allow("operator", "", "read"):
            raise PermissionDenied

    @override
    def visible(self, permissions: Permissions, value: Findings) -> Findings:
        return Findings(value.visible_to(permissions))
