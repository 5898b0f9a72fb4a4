"""The calls to the leader: a prober's heartbeat, and the list of who runs which check."""

from itertools import islice
from typing import Annotated, Literal, override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permission, Permissions
from registry.api_objects.diagnostics import ExternalCheck
from registry.calls.base import LeaderCall
from registry.errors import PermissionDenied
from registry.state.acl.declarations import any_token
from registry.storage.store import Reader
from registry.values.catalog import CheckSpec

#: A prober's token needs write on this service name. No service identity can have the name.
PROBER_SERVICE = "_external-checks"
PROBER_RULE = f'service "{PROBER_SERVICE}" {{ policy = "write" }}'

HEARTBEAT_S = 1.0
#: The most results in one heartbeat, and the most jobs in its answer. If there are more, the next
#: heartbeat is sent at once.
BATCH_MAX = 64
#: The most characters in the output of a check.
OUTPUT_MAX = 4608
#: The most checks in one list.
LISTED_MAX = 2000

#: The status that a prober found, or "refused" if it cannot or may not run the check. "refused"
#: says nothing about the health of the target.
Outcome = Literal["passing", "warning", "critical", "refused"]


class Job(msgspec.Struct, frozen=True):
    """One check for one prober. Jobs with the same `owner`, a service or node, share a quota."""

    check_id: str
    owner: str
    definition: CheckSpec


class Result(msgspec.Struct, frozen=True):
    outcome: Outcome
    output: Annotated[str, msgspec.Meta(max_length=OUTPUT_MAX)] = ""


class Work(msgspec.Struct, frozen=True):
    """Changes to a prober's jobs, by job number.

    A value of None stops that job. With `is_reset`, the prober first stops all its jobs.
    """

    cursor: str
    is_reset: bool
    jobs: dict[int, Job | None]


class HeartbeatCall(LeaderCall[Work], frozen=True, array_like=True):
    """Sent by a prober to report its results and fetch changes to its jobs.

    `results` pairs job numbers with results. `cursor` repeats the cursor of the previous answer.
    """

    method = "prober-heartbeat"

    node: str = ""
    cidrs: tuple[str, ...] = ()
    cursor: str = ""
    results: tuple[tuple[int, Result], ...] = ()  # not a dict: dicts in calls need str keys

    @override
    def authorize(self, permissions: Permissions, reader: Reader) -> None:
        """Require the exact rule for probers, or acl write, because jobs contain credentials.

        A prefix rule is not enough, and observe mode does not waive the check.
        """
        decision = permissions.explain(Permission("service", PROBER_SERVICE, "write"))
        if decision.rule != PROBER_RULE and not permissions.would_allow("acl", "", "write"):
            raise PermissionDenied(f"Permission denied: a prober needs the rule {PROBER_RULE}")
        permissions.validate("service", PROBER_SERVICE, "write")
        permissions.validate("node", self.node, "write")


class ExternalChecksCall(LeaderCall[list[ExternalCheck]], frozen=True, array_like=True):
    """Lists the given `checks`, or a `service`'s checks, or by default all checks not being run."""

    rpc_name = "Internal.ExternalChecks"
    method = "external-checks"
    authorize = any_token

    service: str = ""
    checks: tuple[tuple[str, str], ...] = ()

    @override
    def visible(self, permissions: Permissions, value: list[ExternalCheck]) -> list[ExternalCheck]:
        may = permissions.would_allow

        def is_shown(check: ExternalCheck) -> bool:
            if self.checks and check.service and may("service", check.service, "write"):
                return True  # as for registering the check, no permission on the node is needed
            return may("node", check.node, "read") and (
                not check.service or may("service", check.service, "read")
            )

        def with_shown_probers(check: ExternalCheck) -> ExternalCheck:
            probers = {node: it for node, it in check.probers.items() if may("node", node, "read")}
            return replace(check, probers=probers)

        if self.service and not may("service", self.service, "read"):
            return []
        return [with_shown_probers(each) for each in islice(filter(is_shown, value), LISTED_MAX)]
