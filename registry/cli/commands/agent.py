"""`agent`: runs an agent in the foreground.

This command connects the agent with its HTTP and DNS servers. They are in a higher layer, so the
agent cannot import them itself.

A restart should disturb clients only for a moment, and most of the start is spent on importing
modules. So the agent first reads its configuration, which needs few modules, and opens the HTTP
sockets. From then on clients wait for an answer instead of being refused
(`registry.agent.process.listening`). After a successful run, the process skips the clean-up of the
interpreter.
"""

from __future__ import annotations

import atexit
import os
import sys
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from registry.agent.process.signals import EarlySignals, ignore_reloads
from registry.cli.command import CommandError, Invocation, command
from registry.errors import ConfigError, RegistryError
from registry.goflags import HelpWanted

if TYPE_CHECKING:
    from registry.agent.process.listening import OpenSockets
    from registry.agent.process.startup import AgentStartup
    from registry.config.definitions import WatchDefinition


@command("agent [options]", http="", raw=True)
def agent(call: Invocation) -> int:
    """Runs an agent in the foreground."""
    with EarlySignals() as signals:
        return _start(call, signals)


def _start(call: Invocation, signals: EarlySignals) -> int:
    status_of_run: list[int] = []
    atexit.register(_end_quickly, status_of_run)  # first, so that it is called last
    from registry.agent.process.collector import collect_new_objects_only

    collect_new_objects_only()
    from registry.agent.process.listening import early_sockets
    from registry.agent.process.startup import read_startup

    try:
        startup = read_startup(call.arguments)
        with early_sockets(startup.loaded.config) as sockets:
            status = _run(startup, sockets, signals)
    except HelpWanted:
        from registry.config.flags import agent_help

        print(agent_help())
        return 0
    except ConfigError as problem:
        raise CommandError(f"==> {problem.text()}") from problem
    except RegistryError as problem:
        raise CommandError(f"==> {problem}") from problem
    status_of_run.append(status)
    return status


def _run(startup: AgentStartup, sockets: OpenSockets, signals: EarlySignals) -> int:
    """Import the rest of the program while clients already connect, and run the agent."""
    from registry.agent.node import FrontEnds
    from registry.agent.process.main import run_agent
    from registry.dns import DnsServer
    from registry.http.server import HttpServer
    from registry.http.shapes.catalog_views import show_record
    from registry.http.shapes.watch_data import render_watch

    makers = (partial(HttpServer, sockets=sockets), DnsServer)
    return run_agent(startup, FrontEnds(makers, render_watch, show_record), signals)


def watch_filter_error(watch: WatchDefinition) -> str | None:
    """Check a filter for `registry validate`. Only the HTTP layer knows the selectors."""
    from registry.http.shapes.watch_data import filter_error

    return filter_error(watch)


def _end_quickly(status_of_run: list[int]) -> None:
    """End the process without the interpreter's clean-up, which takes a tenth of a second or more.

    Called after all threads and all other `atexit` functions have ended. After a failure the list
    is empty, and the process ends as usual.
    """
    if status_of_run:
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError):
                stream.flush()
        os._exit(status_of_run[0])
    ignore_reloads()
    from registry.config.files import wait_for_watching_threads

    wait_for_watching_threads()
