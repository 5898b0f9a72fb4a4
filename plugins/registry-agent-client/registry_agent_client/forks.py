"""Makes the client safe to use in a process that forks.

A child has copies of the client's objects, but not its thread, and it shares the sockets with its
parent. `SyncRegistry` resumes at its first use in the child, with a new thread and new connections;
so a child that never uses it costs nothing. Services and locks stay the parent's. `Registry` cannot
resume, because its event loop is the application's: it raises `Forked`.
"""

import asyncio
import concurrent.futures.thread  # noqa: F401  # its own hook takes a mutex, and must run after ours
import os
from contextlib import suppress

from . import threads

#: How long a fork waits for each client's event loop to pause.
PAUSE_S = 1.0

#: Keeps the parent's tasks and connections alive in a forked child. If they were garbage collected,
#: their cleanup would remove the sockets from the selector that both processes share.
inherited: list[object] = []

#: The event loops of the clients' threads, by thread id.
loops: dict[int, asyncio.AbstractEventLoop] = {}

#: For each thread that is forking, the event that ends the pause.
_forking: dict[int, threads.Event] = {}


def _pause_loops() -> None:
    """Pause each event loop between two callbacks, for a fork.

    Inside a callback it may hold a mutex, such as the import lock, which would stay locked forever
    in the child.
    """
    forked = threads.Event()
    _forking[threads.current_id()] = forked

    def pause(paused: threads.Event) -> None:
        paused.set()
        forked.block()

    for thread, loop in loops.copy().items():
        if thread != threads.current_id():
            with suppress(RuntimeError):  # the loop has just closed
                loop.call_soon_threadsafe(pause, paused := threads.Event())
                paused.block(PAUSE_S)


def _resume_loops() -> None:
    _forking.pop(threads.current_id()).set()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_pause_loops, after_in_parent=_resume_loops, after_in_child=loops.clear
    )
