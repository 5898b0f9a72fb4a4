"""Runs the leader tasks of a plugin as supervised tasks on that plugin's event loop."""

import asyncio
from functools import partial
from typing import Any, Protocol, cast

from msgspec.structs import replace

from registry.hooks import LeaderTask, PluginContext
from registry.plugins.record import PluginRecord
from registry.runtime.exceptions import wait_or_cancel
from registry.runtime.tasks import run_on


class _Leadership(Protocol):
    @property
    def term(self) -> int: ...


def isolate_leader_task(task: LeaderTask, record: PluginRecord, hook: str) -> LeaderTask:
    """Wrap a leader task so that it cannot disturb the leader's other work.

    The wrapped `run` raises nothing, and its cancellation does not wait for the plugin.
    """
    previous_term_ended = asyncio.Lock()

    async def run(leadership: _Leadership) -> None:
        context = await record.started_context()
        await run_on(supervise(context, leadership.term), record.invoker.threads.loop())

    async def supervise(context: PluginContext, term: int) -> None:
        async with previous_term_ended:
            if record.context is context:  # skip it if the plugin was stopped meanwhile
                work = partial(task.run, context, term)
                await wait_or_cancel(context.tasks.supervise(work, name=task.name))

    return replace(task, name=f"{record.name}/{task.name}", run=cast("Any", run))
