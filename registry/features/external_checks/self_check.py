"""Reports the external checks that no prober runs."""

from registry.agent.caller import Caller
from registry.errors import TwoLeaders
from registry.features.external_checks.calls import ExternalChecksCall
from registry.values.findings import Finding


async def checks_not_run(caller: Caller) -> list[Finding]:
    try:
        checks = await caller.ask(ExternalChecksCall())
    except TwoLeaders:  # the self-check `leaders` reports it
        return []
    return [
        Finding(
            severity="warning",
            text=f"The check {each.check_id} of {each.node} is not run: {each.problem}.",
            remedy='See "External checks" in `registry docs agentless`.',
            node=each.node,
            service=each.service,
            is_public=True,
        )
        for each in checks
    ]
