"""Alias checks: report the worst state of another service or node, without probing it again.

A service of this agent is read from the local state and needs no server. Other services and nodes
are followed with blocking reads of the catalog. The checks of the node also count, because a
service is only as healthy as its node.

With access control on, the check sees what its token may read. Only a local alias from a file needs
no token.
"""

import asyncio
from collections.abc import Iterable
from contextlib import nullcontext
from typing import NamedTuple

from registry.acl.permissions import ALL_PERMISSIONS, NO_PERMISSIONS, Permissions
from registry.agent.acl.revocation import until_permissions_change
from registry.agent.checks.base import BoundRunner, Report, builtin_type
from registry.agent.clock import pause
from registry.agent.protocols import PermissionsSource
from registry.agent.records import LocalCheck
from registry.config import check_types
from registry.errors import NoLeader, RegistryError, Unavailable
from registry.hooks import CheckResult
from registry.runtime.backoff import retry_pause_s
from registry.state.base import ReadOptions
from registry.state.catalog.health import NodeHealth
from registry.values.catalog import CRITICAL, PASSING, WARNING, Check, fold
from registry.values.steering import is_drain

#: Time limit of one blocking read; a change ends it earlier.
WAIT_MS = 60_000
#: After a burst of status changes, an alias check changes once per interval. Alias checks that
#: follow each other in a ring would otherwise pass a status around at full speed, forever.
CHANGE_BURST = 10
CHANGE_INTERVAL_S = 1.0


class _ReadAccess(NamedTuple):
    """The token with which a check reads."""

    token: str
    resolver: PermissionsSource

    async def permissions(self) -> Permissions:
        """Return the token's permissions.

        Raises `NoLeader` if the token cannot be resolved because the servers are down. Empty
        permissions would make the aliased service look as if it had failed.
        """
        if (permissions := await self.resolver.permissions(self.token)) is NO_PERMISSIONS:
            raise NoLeader
        return permissions


class AliasRunner(BoundRunner):
    """Runs an alias check: reports a result whenever the aliased service or node changes."""

    _status = ""
    #: The monotonic time at which the whole `CHANGE_BURST` is available again.
    _rested_at = 0.0

    async def run(self) -> CheckResult:
        """Return the current state, from the local state or from the catalog."""
        if not self._is_local:
            return (await self._remote_result(0))[1]
        access = self._read_access()
        return self._local_result(await access.permissions() if access else ALL_PERMISSIONS)

    def _read_access(self) -> _ReadAccess | None:
        """Return the check's token, or else the default one. None if the check needs no
        permissions."""
        context = self.context
        if context.resolver is None or (self._is_local and context.is_from_file):
            return None
        token = self.definition.token or context.tokens.default
        return _ReadAccess(token.encode("utf-8", "replace").decode(), context.resolver)

    @property
    def _is_local(self) -> bool:
        return not self.definition.alias_node and bool(self.definition.alias_service)

    async def follow(self, report: Report) -> None:
        def count_and_report(result: CheckResult) -> None:
            if result.status != self._status:
                self._status = result.status
                now = self.context.clock.monotonic()
                self._rested_at = max(self._rested_at, now) + CHANGE_INTERVAL_S
            report(result)

        if self._is_local:
            await self._follow_local(count_and_report)
        else:
            await self._follow_catalog(count_and_report)

    async def _wait_for_turn(self) -> None:
        """Pause after a burst of changes, then let one alias check continue per loop iteration.

        One change can wake a thousand alias checks, each of which reads all checks of the node.
        """
        clock = self.context.clock
        if (pause_s := self._rested_at - clock.monotonic() - CHANGE_BURST * CHANGE_INTERVAL_S) > 0:
            await pause(clock, pause_s)
        async with self.context.alias_turn:
            await asyncio.sleep(0)

    async def _follow_local(self, report: Report) -> None:
        failures = 0
        while True:
            await self._wait_for_turn()
            access = self._read_access()
            try:
                permissions = await access.permissions() if access else ALL_PERMISSIONS
            except RegistryError as error:
                failures += 1
                await self._fail(report, error, failures)
                continue
            failures = 0
            with self.context.local.waiting(self.definition.alias_service) as waiter:
                report(self._local_result(permissions))
                async with (
                    until_permissions_change(access, permissions) if access else nullcontext()
                ):
                    await waiter.event.wait()

    def _local_result(self, permissions: Permissions) -> CheckResult:
        local = self.context.local
        node = self.context.node_name
        service = local.service(self.definition.alias_service)
        exists = service is not None and permissions.allows(
            "service", service.definition.name, "read"
        )
        sees_node = permissions.allows("node", node, "read")
        checks = (each for each in local.check_views().values() if each.service_id or sees_node)
        return self._result(node, checks, exists=exists)

    async def _follow_catalog(self, report: Report) -> None:
        index = 0
        failures = 0
        while True:
            await self._wait_for_turn()
            try:
                index, result = await self._remote_result(index)
                failures = 0
                report(result)
            except RegistryError as error:
                index = 0
                failures = failures + 1
                await self._fail(report, error, failures)

    async def _fail(self, report: Report, error: RegistryError, failures: int) -> None:
        """Report the error, and wait until the next attempt.

        An outage of the servers says nothing about the target, so it changes no status.
        """
        context = self.context
        is_outage = isinstance(error, Unavailable)
        own = context.local.check_views().get(context.check_id)
        if not is_outage or own is None or own.status == CRITICAL:
            report(CheckResult(CRITICAL, f"Failure checking aliased node or service: {error}"))
        await pause(context.clock, retry_pause_s(failures, context.rng, is_outage=is_outage))

    async def _remote_result(self, index: int) -> tuple[int, CheckResult]:
        """Wait for a state newer than `index`. Returns the index of that state, and the result."""
        if self.context.backend is None:
            raise RegistryError("this agent does not know of any servers")
        node = self.definition.alias_node or self.context.node_name
        options = ReadOptions(min_index=index, wait_ms=WAIT_MS, mode="stale")
        access = self._read_access()
        token = access.token if access else ""
        answer = await self.context.backend.read(NodeHealth(node=node), options, token)
        # Check that the node is visible: a hidden node shows no checks, and would seem to pass.
        if access and not answer.value:
            (await access.permissions()).validate("node", node, "read")
        services = [fold(service.id) for found in answer.value for service in found.services]
        # Ignore drains. A drained target has not failed, and a critical alias check could end a
        # session or deregister its own service.
        checks = (it for found in answer.value for it in found.checks if not is_drain(it))
        exists = fold(self.definition.alias_service) in ("", *services)
        return answer.index, self._result(node, checks, exists=exists)

    def _result(
        self, node: str, checks: Iterable[LocalCheck | Check], *, exists: bool
    ) -> CheckResult:
        """Combine the `checks` of `node` into the result of the alias check.

        `exists` says whether the aliased service is registered on that node.
        """
        service_id = self.definition.alias_service
        if not exists:
            text = f"Service {service_id} could not be found on node {self.definition.alias_node}"
            return CheckResult(CRITICAL, text)
        # Leave out the alias check itself, which may be among the node's checks. It starts as
        # critical, and would keep itself critical forever.
        own = self.context.check_id if node == self.context.node_name else ""
        others = (check for check in checks if check.check_id != own)
        return worst(
            [check for check in others if fold(check.service_id) in ("", fold(service_id))]
        )


def worst(checks: list[LocalCheck | Check]) -> CheckResult:
    """Return the first critical check, else the last one with a warning, else a passing result."""
    critical = [check for check in checks if check.status == CRITICAL]
    warning = [check for check in checks if check.status == WARNING]
    if not critical and not warning:
        return CheckResult(PASSING, "All checks passing." if checks else "No checks found.")
    check = critical[0] if critical else warning[-1]
    output = f'Aliased check "{check.name}" failing: {check.output}'
    return CheckResult(CRITICAL if critical else WARNING, output)


CHECK_TYPE = builtin_type(check_types.ALIAS, AliasRunner, type_name="alias")
