"""OS service checks: the state of a systemd unit."""

from registry.agent.checks.base import BoundRunner, builtin_type
from registry.agent.outbound.output import OutputTail
from registry.agent.outbound.processes import CannotStart
from registry.config import check_types
from registry.hooks import CheckResult, CheckStatus
from registry.values.catalog import CRITICAL, PASSING, WARNING

SYSTEMCTL = "systemctl"

#: States that `systemctl is-active` prints; any other state is critical.
_STATES: dict[str, CheckStatus] = {
    "active": PASSING,
    "reloading": PASSING,
    "activating": WARNING,
    "deactivating": WARNING,
}
_OUTPUT_BYTES_MAX = 1024


class OsServiceRunner(BoundRunner):
    """Reads the state of one systemd unit."""

    async def run(self) -> CheckResult:
        name = str(self.definition.plugin_settings["os_service"])
        output = OutputTail(_OUTPUT_BYTES_MAX)
        try:
            await self.context.scripts.run((SYSTEMCTL, "is-active", "--", name), output)
        except CannotStart as error:
            return CheckResult(CRITICAL, f"checks of OS services need systemd: {error}")
        state = output.text().strip()
        status = _STATES.get(state, CRITICAL)
        if status == PASSING:
            return CheckResult(status, f'Service "{name}" is healthy')
        return CheckResult(status, f'Service "{name}" is not healthy: {state}')


CHECK_TYPE = builtin_type(check_types.OS_SERVICE, OsServiceRunner, type_name="os_service")
