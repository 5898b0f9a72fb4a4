"""Alias checks: report the worst state of another service or node, without probing it again.

A service of this agent is read from the local state and needs no server. Other services and nodes
are followed with blocking reads of the catalog. The checks of the node also count, because a
service is only as healthy as its node.
"""

from __future__ import annotations

from collections.abc import Iterable

from registry.agent.checks.base import BoundRunner, Report
from registry.agent.clock import pause
from registry.agent.local.records import LocalCheck
from registry.errors import RegistryError
from registry.hooks import CheckField, CheckResult, CheckType
from registry.state.base import ReadOptions
from registry.values.catalog import CRITICAL, PASSING, WARNING, Check

#: Time limit of one blocking read; a change ends it earlier.
WAIT_MS = 60_000
#: Pause after the first failed read; doubled after each further one, up to the maximum.
RETRY_SECONDS, RETRY_SECONDS_MAX = 1.0, 60.0


class AliasRunner(BoundRunner):
    """Reports after each change of the service or node."""

    async def run(self) -> CheckResult:
        """Return the current state, from the local state or from the catalog."""
        return self._local_result() if self._is_local else (await self._remote_result(0))[1]

    @property
    def _is_local(self) -> bool:
        return not self.definition.alias_node and bool(self.definition.alias_service)

    async def follow(self, report: Report) -> None:
        if self._is_local:
            await self._follow_local(report)
        else:
            await self._follow_catalog(report)

    async def _follow_local(self, report: Report) -> None:
        while True:
            with self.context.local.waiting(self.definition.alias_service) as waiter:
                report(self._local_result())
                await waiter.event.wait()

    def _local_result(self) -> CheckResult:
        local = self.context.local
        exists = local.has_service(self.definition.alias_service)
        return self._result(self.context.node_name, local.check_views().values(), exists=exists)

    async def _follow_catalog(self, report: Report) -> None:
        index, failures = 0, 0
        while True:
            try:
                index, result = await self._remote_result(index)
                failures = 0
                report(result)
            except RegistryError as problem:
                report(
                    CheckResult(CRITICAL, f"Failure checking aliased node or service: {problem}")
                )
                index = 0
                await pause(self.context.clock, min(RETRY_SECONDS * 2**failures, RETRY_SECONDS_MAX))
                failures += 1

    async def _remote_result(self, index: int) -> tuple[int, CheckResult]:
        """Wait for a state newer than `index`. Returns the index of that state, and the result."""
        from registry.state.catalog.health import NodeHealth  # a running agent has loaded it

        if self.context.backend is None:
            raise RegistryError("this agent knows no servers")
        node = self.definition.alias_node or self.context.node_name
        options = ReadOptions(min_index=index, wait_ms=WAIT_MS, mode="stale")
        answer = await self.context.backend.read(NodeHealth(node=node), options)
        services = [service.id for found in answer.value for service in found.services]
        checks = (check for found in answer.value for check in found.checks)
        exists = self.definition.alias_service in ("", *services)
        return answer.index, self._result(node, checks, exists=exists)

    def _result(
        self, node: str, checks: Iterable[LocalCheck | Check], *, exists: bool
    ) -> CheckResult:
        """Return the state from all checks of `node`, and whether the service exists there."""
        service_id = self.definition.alias_service
        if not exists:
            text = f"Service {service_id} could not be found on node {self.definition.alias_node}"
            return CheckResult(CRITICAL, text)
        # An alias without a service is a check of the node. If it counted itself, it would stay
        # critical forever.
        own = self.context.check_id if node == self.context.node_name else ""
        others = (check for check in checks if check.check_id != own)
        return worst([check for check in others if check.service_id in ("", service_id)])


def worst(checks: list[LocalCheck | Check]) -> CheckResult:
    """Return the first critical check, else the last one with a warning, else a passing result."""
    critical = [check for check in checks if check.status == CRITICAL]
    warning = [check for check in checks if check.status == WARNING]
    if not critical and not warning:
        return CheckResult(PASSING, "All checks passing." if checks else "No checks found.")
    check = critical[0] if critical else warning[-1]
    return CheckResult(check.status, f'Aliased check "{check.name}" failing: {check.output}')


CHECK_TYPE = CheckType(
    key="alias_service",
    type_name="alias",
    create=AliasRunner,
    fields=(CheckField("alias_node"), CheckField("alias_service")),
    selected_by=("alias_node", "alias_service"),
    schedule="none",
)
