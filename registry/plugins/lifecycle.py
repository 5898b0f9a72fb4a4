"""Starts plugins, informs them about new settings, and stops them."""

import asyncio
import inspect
import logging
import tempfile
from collections.abc import Callable, Coroutine, Mapping
from pathlib import Path
from typing import Any

import msgspec

from registry.errors import RegistryError
from registry.hooks import CallHandler
from registry.plugin_api import Api, HttpRelay, PluginStore
from registry.plugins.applications import IsolatedRoute
from registry.plugins.calls import decode_message, encode_message
from registry.plugins.collection import Plugins
from registry.plugins.front_ends import IsolatedFrontEnd
from registry.plugins.metrics import BufferedMetrics
from registry.plugins.record import BUILTIN, PluginRecord
from registry.plugins.service_sources import ServiceLists, SourceTasks
from registry.plugins.supervisor import PluginSupervisor
from registry.runtime import plugin_logs
from registry.runtime.private_files import make_private_directory, remove_tree
from registry.runtime.tasks import run_on
from registry.values.telemetry.recorder import Recorder

logger = logging.getLogger("registry.plugins")

START_LIMIT_S = 10.0
CHANGED_LIMIT_S = 10.0
STOP_LIMIT_S = 5.0

START = "registry_start"
STOP = "registry_stop"
CHANGED = "registry_settings_changed"
#: A plugin that has one of these hooks gets a context.
_WITH_CONTEXT = (
    START,
    STOP,
    CHANGED,
    "registry_service_sources",
    "registry_server_protocols",
    "registry_http_routes",
    "registry_ui_panels",
    "registry_change_sinks",
    "registry_rollout_judges",
)
#: These hooks also need a context, except in built-in features, which get the core's objects.
_WITH_CONTEXT_UNLESS_BUILTIN = (
    "registry_leader_tasks",
    "registry_front_ends",
    "registry_calls",
    "registry_self_checks",
)


SendCall = Callable[[str, CallHandler, bytes, str | None], Coroutine[Any, Any, bytes]]


class AgentFacts(msgspec.Struct, frozen=True):
    """Facts about the agent that plugins can read."""

    node_name: str
    node_id: str
    datacenter: str
    is_server: bool
    config: Mapping[str, Any]
    #: Functions that return `context.api` and `context.store` for a plugin's name.
    api_of: Callable[[str], Api]
    store_of: Callable[[str], PluginStore]
    #: The agent's data directory. If None, plugins get temporary directories.
    data_dir: Path | None
    recorder: Recorder
    #: Sends a plugin's call to its handler, given the plugin's name, the handler, the request and a
    #: token. Runs on the agent's event loop.
    send_call: SendCall
    http: HttpRelay


class _Context:
    """The `registry.hooks.PluginContext` of one plugin."""

    def __init__(self, record: PluginRecord, plugins: Plugins, facts: AgentFacts) -> None:
        self.plugin = record.name
        self.node_name = facts.node_name
        self.node_id = facts.node_id
        self.datacenter = facts.datacenter
        self.is_server = facts.is_server
        self.config = facts.config
        self.state: Any = None
        self.api = facts.api_of(record.name)
        self.store = facts.store_of(record.name)
        self.http = facts.http
        self.tasks = PluginSupervisor(record)
        self.metrics = BufferedMetrics(record.name, facts.recorder)
        self.logger = logging.getLogger(f"{plugin_logs.PARENT}.{record.name}")
        self._plugins = plugins
        self._facts = facts
        self._agent_loop = asyncio.get_running_loop()
        self._passing_dir: Path | None = None

    @property
    def settings(self) -> Any:
        return self._plugins.settings_of(self.plugin)

    @property
    def data_dir(self) -> Path:
        if self._facts.data_dir is None:
            if self._passing_dir is None:
                self._passing_dir = Path(tempfile.mkdtemp(prefix=f"registry-{self.plugin}-"))
            return self._passing_dir
        directory = self._facts.data_dir / "plugins" / self.plugin
        make_private_directory(directory)
        return directory

    async def call(self, handler: CallHandler, request: Any, *, token: str | None = None) -> Any:
        sending = self._facts.send_call(self.plugin, handler, encode_message(request), token)
        return decode_message(await run_on(sending, self._agent_loop), handler.response)

    async def close(self) -> None:
        await self.tasks.cancel(STOP_LIMIT_S)
        if self._passing_dir is not None:
            remove_tree(self._passing_dir)


class Lifecycle:
    """Starts and stops the plugins of one agent, all at the same time."""

    def __init__(self, plugins: Plugins, facts: AgentFacts, services: ServiceLists) -> None:
        self._plugins = plugins
        self._sources = SourceTasks(services)
        self._facts = facts
        self._started: dict[PluginRecord, _Context] = {}
        self._serving: set[IsolatedRoute | IsolatedFrontEnd] = set()

    async def start(self) -> None:
        """Start all configured plugins. Raises nothing; failures are recorded."""
        records = [each for hook in _WITH_CONTEXT for each in self._plugins.records(hook)]
        for hook in _WITH_CONTEXT_UNLESS_BUILTIN:
            records += (each for each in self._plugins.records(hook) if each.source != BUILTIN)
        async with asyncio.TaskGroup() as group:
            for record in dict.fromkeys(records):
                if record not in self._started and self._plugins.is_configured(record):
                    group.create_task(self._start(record))
        await self._sources.update(self._plugins.service_sources(), self._started)
        front_ends = [each for each in self._plugins.isolated_front_ends() if each.record.context]
        await self._serve({*self._plugins.http_routes(), *front_ends})

    async def settings_changed(self, names: set[str]) -> None:
        """Tell these plugins of new settings.

        A plugin starts when it first gets settings, and stops when they are removed.
        """
        running = dict(self._started)
        serving = self._serving
        await self.start()
        async with asyncio.TaskGroup() as group:
            for record, context in running.items():
                if not self._plugins.is_configured(record):
                    group.create_task(self._stop(record, self._started.pop(record)))
                elif record.name in names:
                    group.create_task(self._call(record, CHANGED, context, CHANGED_LIMIT_S))
            for each in serving & self._serving:
                if isinstance(each, IsolatedFrontEnd) and each.record.name in names:
                    group.create_task(each.configure())

    async def stop(self) -> None:
        """Stop all started plugins and their tasks."""
        await self._serve(set())
        async with asyncio.TaskGroup() as group:
            for record, context in self._started.items():
                group.create_task(self._stop(record, context))
        self._started.clear()

    async def _serve(self, wanted: set[IsolatedRoute | IsolatedFrontEnd]) -> None:
        """Stop the front ends and applications that are not `wanted`, then start the new ones."""
        before, self._serving = self._serving, wanted
        async with asyncio.TaskGroup() as group:
            for each in before - wanted:
                group.create_task(each.stop())
        async with asyncio.TaskGroup() as group:
            for each in wanted - before:
                group.create_task(each.start())

    async def _start(self, record: PluginRecord) -> None:
        record.begin_start()
        context = _Context(record, self._plugins, self._facts)
        if await self._call(record, START, context, START_LIMIT_S):
            self._started[record] = context
            record.set_context(context)
        else:
            record.set_context(None)
            await self._close(record, context)

    async def _stop(self, record: PluginRecord, context: _Context) -> None:
        record.set_context(None)
        await self._call(record, STOP, context, STOP_LIMIT_S)
        await self._close(record, context)

    async def _close(self, record: PluginRecord, context: _Context) -> None:
        try:
            await record.invoker.call("close", context.close, limit_s=STOP_LIMIT_S)
        except RegistryError:
            logger.warning("plugin tasks did not stop in time plugin=%s", record.name)

    async def _call(
        self, record: PluginRecord, hook: str, context: _Context, limit_s: float
    ) -> bool:
        """Call a lifecycle hook, if the plugin has it. Returns False only if the hook fails."""
        if hook not in record.hooks:
            return True
        function = self._plugins.hook_of(record, hook)

        async def call() -> None:
            result = function(context=context)
            if inspect.isawaitable(result):
                result = await result
            if hook == START:
                context.state = result

        try:
            await record.invoker.call(hook, call, limit_s=limit_s)
        except RegistryError:
            return False
        return True
