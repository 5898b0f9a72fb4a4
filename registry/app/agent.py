"""Runs an agent in this process.

A restart should disturb clients only for a moment, and most of the start is spent on importing
modules. So the agent first reads its configuration and opens the HTTP sockets. From then on clients
wait for an answer instead of being refused (`registry.agent.process.listen_sockets`).
"""

import json
import os
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from importlib import import_module
from pathlib import Path
from typing import NoReturn

import msgspec

from registry import builtins
from registry.agent.consul_import import consul_import
from registry.agent.data_directory import lock_data_directory
from registry.agent.process import crash_report
from registry.agent.process.forks import withheld_from_forks
from registry.agent.process.host import validate_write_permissions
from registry.agent.process.listen_sockets import PortUse, early_sockets, validate_new_ports
from registry.agent.process.signals import EarlySignals
from registry.agent.process.startup import (
    BROKEN_PLUGIN,
    DRY_RUN_REPORT,
    AgentStartup,
    error_places,
    read_startup,
)
from registry.config.data_dir import awaits_move
from registry.errors import ConfigError, OtherFormat
from registry.runtime import start_state
from registry.runtime.process_guards import guard_process

#: A server imports these after it has read its configuration.
_SERVER_MODULES = (
    "registry.agent.process.main",
    "registry.agent.roles.server",
    "registry.http.front_ends",
)
_REPORT_CHARACTERS_MAX = 1000


def run(arguments: Sequence[str]) -> int:
    """Run an agent with the arguments after `registry agent`, and return its exit status.

    Raises `RegistryError`, or `registry.values.text.goflags.HelpWanted`.
    """
    with EarlySignals() as signals:
        if sys.__stderr__ is not None:
            crash_report.send_to(sys.__stderr__.fileno())
        startup = read_startup(arguments, builtins.load())._replace(arguments=arguments)
        config = startup.loaded.config
        # Check this before opening the sockets: a running Consul would still hold the ports.
        if not config.dev_mode:
            consul_import(startup.plugins).validate_stopped(config.data_dir)
            if awaits_move(config.data_dir):
                _move_server(startup)
        has_store = config.server and config.data_dir and not config.dev_mode
        with (
            withheld_from_forks(config),
            early_sockets(config) as sockets,
            lock_data_directory(Path(config.data_dir)) if has_store else nullcontext(),
        ):
            # Clients can connect while the rest of the program loads.
            from registry.agent.process.main import run_agent
            from registry.http.front_ends import front_ends

            builtins.register_state()
            return run_agent(startup, front_ends(sockets), signals)


def try_start() -> NoReturn:
    """Perform a server's start as far as possible without serving or opening stores, and exit.

    A running server, perhaps of another version, calls this in a new process for `ok-to-stop`
    (`registry.agent.self_checks.dry_run_start`). Standard input has a JSON pair: the arguments, and
    the ports that the running server holds. So the name, the input and the report must not change.
    """
    arguments, held = msgspec.convert(json.load(sys.stdin), tuple[list[str], list[PortUse]])
    start_state.remember()
    guard_process()
    reason = ""
    places = ""
    try:
        startup = read_startup(arguments, builtins.load())
        validate_new_ports(startup.loaded.config, held)
        validate_write_permissions(startup.loaded.config)
        for name in _SERVER_MODULES:
            import_module(name)
        import_module("registry.storage.rocks")
        startup.plugins.collect_all()
        if broken := startup.plugins.load_errors():
            reason = "; ".join(map(str, broken.values()))[:_REPORT_CHARACTERS_MAX]
            names = ", ".join(broken)
            places = f"{BROKEN_PLUGIN}{names} (repair it, or list it in plugins.disable)"
    except (ConfigError, OtherFormat) as error:
        reason = str(error)[:_REPORT_CHARACTERS_MAX]
        places = error_places(error) if isinstance(error, ConfigError) else "data_dir"
    start_state.stdout().write(f"\n{reason}{DRY_RUN_REPORT}{places[:_REPORT_CHARACTERS_MAX]}\n")
    start_state.stdout().flush()
    os._exit(1 if places else 0)  # a plugin's thread must not keep the process alive


def _move_server(startup: AgentStartup) -> None:
    """Convert a Consul server's data directory, once all servers have agreed.

    This may take long, so it runs before the sockets open. Otherwise writes would queue up in them,
    and take effect long after they were sent.
    """
    # Import now, while waiting anyway, so that the servers start quickly after they have agreed.
    import registry.agent.process.main
    import registry.http.front_ends  # noqa: F401
    from registry.agent.process import logs

    logs.configure(startup.loaded.config, logs.LogTap(), reports_crashes=True)
    builtins.register_state()
    consul_import(startup.plugins).move_server(startup.loaded, startup.plugins)
