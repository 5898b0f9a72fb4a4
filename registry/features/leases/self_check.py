"""Reports the leases that have run out but still count."""

from __future__ import annotations

from registry.agent.facade import AgentFacade
from registry.features.leases.calls import DoubtsCall
from registry.values.findings import Finding


async def overdue_leases(agent: AgentFacade) -> list[Finding]:
    return [
        Finding(
            severity="warning",
            text=f"Overdue leases of {each.service} still count: {each.overdue}. "
            f"Many ran out together, so they stay up to {each.seconds_left} s more.",
            remedy="Check that the programs are running and can reach an agent.",
            service=each.service,
            is_public=True,
        )
        for each in await agent.backend.ask(DoubtsCall())
    ]
