"""Lets a handler finish although its watch is edited or removed."""

import asyncio
import logging
from collections.abc import Coroutine
from typing import Any

from registry.runtime.tasks import shielded
from registry.values.definitions import WatchDefinition

logger = logging.getLogger("registry.agent")


class HandlerCalls:
    """Runs the calls of handlers in `group`, which outlives the tasks of single watches."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self._group = group
        #: The calls whose watch has ended, each with the `_purpose` of that watch.
        self._finishing: dict[asyncio.Task[Any], object] = {}

    async def finish[T](self, definition: WatchDefinition, call: Coroutine[Any, Any, T]) -> T:
        """Await `call`, which must not raise. It runs on if the caller is cancelled."""
        task = self._group.create_task(call)
        try:
            return await shielded(task)
        except asyncio.CancelledError:
            self._finishing[task] = _purpose(definition)
            task.add_done_callback(self._finishing.pop)
            raise

    async def wait_for_earlier(self, definition: WatchDefinition) -> None:
        """Wait for the calls that earlier versions of this watch have begun."""
        purpose = _purpose(definition)
        if earlier := [task for task, each in self._finishing.items() if each == purpose]:
            logger.info("edited watch waits for its running handler: type=%s", definition.type)
            await asyncio.wait(earlier)


def _purpose(watch: WatchDefinition) -> object:
    """Return what identifies a watch across edits: the watched data, and the handler."""
    data = (
        watch.type,
        watch.key,
        watch.prefix,
        watch.service,
        watch.name,
        watch.app,
        watch.profiles,
    )
    return data, watch.args, watch.handler, watch.http_path, watch.plugin_handler
