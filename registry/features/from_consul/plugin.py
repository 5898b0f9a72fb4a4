"""Imports the data directory of a Consul agent, and reads and writes snapshots of Consul."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from types import ModuleType
from typing import IO, TYPE_CHECKING, Any, override

from registry.agent.consul_import import ConsulImport, import_hook
from registry.agent.extensions import AgentExtension, agent_hook
from registry.config.data_dir import awaits_move, has_consul_run, own_directory
from registry.config.loader import LoadedConfig
from registry.config.validation_report import KeyReport
from registry.config.values import AgentConfig
from registry.errors import StorageError
from registry.hooks import CheckType, LoginType
from registry.http.extensions import HttpExtension, HttpParts, http_hook
from registry.plugins import Plugins
from registry.server.extensions import ServerExtension, ServerParts, server_hook
from registry.state.extensions import state_hook

if TYPE_CHECKING:
    from registry.agent.caller import Caller
    from registry.agent.facade import AgentFacade
    from registry.agent.snapshot_file import ConvertState
    from registry.values.consul_report import ConsulReport


@state_hook
def registry_state() -> list[ModuleType]:
    from registry.features.from_consul.snapshot import consul_records

    return [consul_records]


@http_hook
def registry_http(agent: HttpParts) -> HttpExtension:
    from registry.features.from_consul.hand_back import endpoints
    from registry.features.from_consul.snapshot.endpoints import routes

    return HttpExtension(routes=[routes, endpoints.routes])


@server_hook
def registry_server(server: ServerParts) -> ServerExtension:
    from registry.features.from_consul.hand_back.guard import thaw_guard

    data_dir = server.settings.data_dir
    return ServerExtension(guards=[thaw_guard(data_dir, server.state.machine)] if data_dir else [])


@agent_hook
def registry_agent(config: AgentConfig) -> AgentExtension:
    return AgentExtension(tasks=[_keep_consul_files])


async def _keep_consul_files(agent: AgentFacade) -> None:
    await agent.local.is_held.wait()
    from registry.features.from_consul.hand_back.keeper import HandBack

    await agent.part(HandBack).run(agent)


@import_hook
def registry_consul_import() -> ConsulImport:
    return _Import()


class _Import(ConsulImport):
    """Implements `ConsulImport`. It imports each module on first use, as most agents need none."""

    @override
    def directory_error(self, config: AgentConfig) -> None:
        return None

    @override
    def service_ids(self, data_dir: str, types: Sequence[CheckType]) -> set[str]:
        from registry.features.from_consul.client.formats import consul_services

        return consul_services(data_dir, types)

    @override
    def validate_stopped(self, data_dir: str) -> None:
        from registry.features.from_consul.client.process import validate_consul_stopped

        validate_consul_stopped(data_dir)

    @override
    def move_server(self, loaded: LoadedConfig, plugins: Plugins) -> None:
        from registry.features.from_consul.server.move import move_server

        self.take_back(Path(loaded.config.data_dir))
        move_server(loaded, plugins)

    @override
    def take_back(self, data_dir: Path) -> None:
        if has_consul_run(data_dir):
            from registry.features.from_consul.hand_back.directory import take_back

            take_back(data_dir)

    @override
    def import_directory(
        self, source: Path, own: Path, loaded: LoadedConfig, types: Sequence[CheckType]
    ) -> None:
        from registry.features.from_consul.client.directory import import_directory

        if awaits_move(str(source)):
            raise StorageError(f"{source} belongs to a Consul server: start `registry agent` on it")
        import_directory(source, own, loaded, types)

    @override
    def preview(self, loaded: LoadedConfig, plugins: Plugins) -> list[KeyReport]:
        findings = []
        config = loaded.config
        is_of_consul = config.data_dir and own_directory(config.data_dir) != Path(config.data_dir)
        if is_of_consul and not config.dev_mode:
            from registry.features.from_consul.client.directory import preview

            findings += preview(loaded, plugins)
        if config.server and not config.dev_mode and awaits_move(config.data_dir):
            from registry.features.from_consul.server.move import preview_move

            findings += preview_move(loaded, plugins)
        return findings

    @override
    def converter_of(self, caller: Caller) -> ConvertState:
        from registry.features.from_consul.snapshot.dump import converter_of

        return converter_of(caller)

    @override
    def convert_offline(
        self, state: IO[bytes], meta: dict[str, Any], login_types: Callable[[], Sequence[LoginType]]
    ) -> tuple[IO[bytes], ConsulReport]:
        from registry.features.from_consul.snapshot.dump import convert
        from registry.runtime.background import Unthrottled
        from registry.state.backup.consul.importer import Destination

        return convert(state, meta, Destination("", login_types, asyncio.run), Unthrottled())
