"""Confirms the checks of leased instances, which have no agent to do so.

The leader takes the next renewal of the lease as the confirmation.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field

from registry.features.appconfig.rollout.check_confirmations import ConfirmChecks
from registry.features.appconfig.rollout.records import Canary
from registry.state.catalog.records import renewal_topic
from registry.state.topics import TopicHub
from registry.values.catalog import fold
from registry.values.leases import lease_node


def lease_confirmations(canaries: Iterable[Canary]) -> list[ConfirmChecks]:
    """Return a confirmation for each leased instance that the rollout is waiting for."""
    return [
        ConfirmChecks(node=it.node, service=it.service, instances=((it.id, each.asked_index),))
        for each in canaries
        if each.asked_index and fold((it := each.instance).node) == fold(lease_node(it.service))
    ]


@dataclass(eq=False)
class Renewals:
    topics: TopicHub
    group: asyncio.TaskGroup
    propose: Callable[[ConfirmChecks], Awaitable[None]]
    _tasks: dict[ConfirmChecks, asyncio.Task[None]] = field(default_factory=dict)

    def expect(self, confirmations: Iterable[ConfirmChecks]) -> None:
        """Propose each confirmation when its instance renews its lease. Cancel unlisted ones."""
        before = self._tasks
        self._tasks = {
            each: before.pop(each)
            if each in before
            else self.group.create_task(self._confirm(each))
            for each in dict.fromkeys(confirmations)
        }
        for task in before.values():
            task.cancel()

    async def _confirm(self, command: ConfirmChecks) -> None:
        topic = renewal_topic(command.service, command.instances[0][0])
        while True:  # repeat, because the proposal may fail
            with self.topics.waiting((topic,)) as renewed:
                await renewed.event.wait()
            await self.propose(command)
