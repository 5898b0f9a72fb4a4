"""Refuses writes that depend on a feature that is disabled on this server."""

from collections.abc import Iterable
from functools import partial
from typing import NoReturn

from registry.errors import Rejected
from registry.server.writes.steps import Proceed, Write, WriteStep
from registry.state.base import NeededStep


def refusing_steps(
    needed: Iterable[NeededStep], steps: Iterable[WriteStep], node_name: str
) -> list[WriteStep]:
    """For each `needed` write step that `steps` lacks, return a step that refuses its commands."""
    names = {step.name for step in steps}
    return [
        WriteStep(f"missing {need.name}", need.commands, partial(_refuse, need.feature, node_name))
        for need in needed
        if need.name not in names
    ]


async def _refuse(feature: str, node_name: str, write: Write, proceed: Proceed) -> NoReturn:
    raise Rejected(
        f"the feature that checks this write is off on the leader, {node_name}: "
        f"remove {feature} from plugins.disable there"
    )
