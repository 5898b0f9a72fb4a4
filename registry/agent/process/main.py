"""The agent's process: starts the node, handles signals and sets the exit status."""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable
from functools import partial

from registry.agent.build import FrontEnds
from registry.agent.node import AgentNode
from registry.agent.process import logs
from registry.agent.process.banner import start_banner
from registry.agent.process.collector import start_collector
from registry.agent.process.pid_file import remove_pid_file, write_pid_file
from registry.agent.process.signals import EarlySignals, handle_signals
from registry.agent.process.startup import AgentStartup
from registry.agent.process.systemd import Systemd
from registry.agent.process.watchdog import (
    CLOSING_S,
    LEAVING_S,
    REACTION_S,
    STOPPING_S,
    ShutdownWatchdog,
    exit_reason,
)
from registry.errors import RegistryError
from registry.runtime import open_files, start_state
from registry.runtime.background import SWITCH_INTERVAL_S
from registry.runtime.event_loop import KeepaliveLoop
from registry.runtime.tasks import task_group

logger = logging.getLogger("registry.agent")

_HANGS = "something is stuck, perhaps the disk"


def run_agent(startup: AgentStartup, front_ends: FrontEnds, signals: EarlySignals) -> int:
    """Run an agent until a signal or a request stops it. Returns 0 after a clean exit.

    Raises `RegistryError` with one line if the agent cannot start or fails.
    """
    open_files.raise_limit()
    loaded = startup.loaded
    tap = logs.LogTap()
    logs.configure(loaded.config, tap, reports_crashes=True)
    signals.defers_stop = True
    systemd = Systemd.take_from(start_state.environment())
    Systemd.take_from(os.environ)  # the children of plugins inherit this environment
    node = AgentNode(startup, front_ends, tap, systemd)
    logs.write_line(start_state.stdout(), start_banner(loaded.config, node.node_id))
    for warning in loaded.warnings:
        logger.warning("%s", warning)
    watchdog = ShutdownWatchdog(loaded.config.pid_file)
    node.failed.subscribe(watchdog.failed)
    node.closing.subscribe(lambda _: watchdog.exit_after(CLOSING_S, _HANGS))
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    node.listening.subscribe(lambda _: write_pid_file(loaded.config.pid_file))
    try:
        with asyncio.Runner(loop_factory=KeepaliveLoop) as runner:
            runner.run(_serve(node, watchdog, signals))
    except Exception:
        if node.failure is None:
            raise
        # Logged again, so that the cause is in the last lines of the log.
        text = f"the agent has ended: {exit_reason(node.failure)}"
        logger.error("%s", text)
        raise RegistryError(text) from node.failure
    finally:
        remove_pid_file(loaded.config.pid_file)
    # The wait for the plugins' threads must not use up the limit for closing.
    watchdog.exit_after(CLOSING_S, _HANGS)
    return 0


async def _serve(node: AgentNode, watchdog: ShutdownWatchdog, signals: EarlySignals) -> None:
    handle_signals(_signals(node, watchdog, asyncio.get_running_loop()), signals.pending)
    # Enable garbage collection at the first `await` of `node.run`, when its imports are done.
    asyncio.get_running_loop().call_soon(start_collector)
    async with task_group() as group:
        announcing = group.create_task(_announce(node))
        try:
            await node.run()
        finally:
            announcing.cancel()


async def _announce(node: AgentNode) -> None:
    await node.running.wait()
    # Scripts wait for these words: today's Consul logs them, and Consul 1.8 prints them.
    logger.info("Consul agent running!")
    logs.write_line(start_state.stdout(), "==> Consul agent running!")


def _signals(
    node: AgentNode, watchdog: ShutdownWatchdog, loop: asyncio.AbstractEventLoop
) -> dict[int, Callable[[], object]]:
    """Return a handler for each signal; it runs in the thread that receives signals."""
    config = node.config
    caught = False

    def begin(stop: Callable[[], None], limit_s: float) -> None:
        watchdog.exit_after(REACTION_S, "its event loop is stuck, perhaps because of the disk")
        loop.call_soon_threadsafe(watchdog.exit_after, limit_s, _HANGS)
        loop.call_soon_threadsafe(stop)

    def end(reason: str, *, leave: bool) -> None:
        nonlocal caught
        if caught:
            # A second signal means that the user does not want to wait. All acknowledged writes are
            # on disk.
            watchdog.exit_now(f"Caught second signal, exiting immediately: reason={reason}")
        caught = True
        begin(partial(node.stop, reason, leave=leave), LEAVING_S if leave else STOPPING_S)

    return {
        signal.SIGINT: lambda: end("interrupt", leave=not config.skip_leave_on_interrupt),
        signal.SIGTERM: lambda: end("terminated", leave=config.leave_on_terminate),
        signal.SIGHUP: lambda: loop.call_soon_threadsafe(node.reload_wanted.set),
        signal.SIGUSR1: lambda: loop.call_soon_threadsafe(node.dump_metrics, start_state.stderr()),
        signal.SIGALRM: lambda: None,
        # SIGUSR2 bypasses `end`, which exits at once on a second signal: Kubernetes sends SIGTERM
        # right after the hook that sends SIGUSR2.
        signal.SIGUSR2: lambda: begin(node.stop_for_restart, STOPPING_S),
    }
