"""`lock`: runs a program while holding a lock, or one of N places of a semaphore.

Three events can end it: the program ends, the lock is lost, or a signal arrives. One thread waits
for the program. Two more keep the session alive and watch the key. All events go into one queue,
and the main thread handles the first one. The queue is a `SimpleQueue`, because a signal handler
may use it at any moment.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import threading
from queue import SimpleQueue

from registry.cli.command import CommandError, Invocation, command, duration_flag, fails_as
from registry.cli.holders import Holder, LockHolder, SemaphoreHolder, live_session
from registry.cli.output import warn
from registry.cli.processes import ended_by_signals, exit_text, handled_by, start_error
from registry.client import ApiError
from registry.errors import RegistryError, Unavailable
from registry.goflags import Flag, integer, switch

#: Pause before the lock is checked again after an error.
MONITOR_RETRY_SECONDS = 2.0
#: Time that the program has between SIGTERM and SIGKILL.
KILL_GRACE_SECONDS = 5.0

NO_SESSION = "Lock acquisition failed: failed to create session"
NOT_ACQUIRED = "Shutdown triggered or timeout during lock acquisition"

SIGNALS = (signal.SIGINT, signal.SIGTERM)


@command(
    "lock [options] prefix child...",
    switch("child-exit-code", "Exit with status 2 if the program fails."),
    Flag("monitor-retry", "Failed checks of the lock to tolerate; default 3.", integer, 3),
    Flag("n", "How many may hold it at once; more than 1 is a semaphore.", integer, 1),
    Flag("name", "Name of the session.", default=""),
    switch("pass-stdin", "Pass standard input to the program."),
    switch("shell", "Run the program through a shell; default true.", default=True),
    duration_flag(
        "timeout", "Give up if the lock is not acquired in this time; 0 waits without limit."
    ),
    duration_flag("try", "Old name of -timeout."),
    switch("verbose", "Print each step."),
    takes_program=True,
)
def lock(call: Invocation) -> int:
    """Takes a lock, or with -n one of several places, runs a program and releases the
    lock when it ends. If the lock is lost, the program gets SIGTERM, and SIGKILL after 5 s.
    Its environment contains CONSUL_LOCK_HELD=true.

    $ registry lock jobs/cleanup ./cleanup.sh
    $ registry lock -n=3 jobs/import ./import.sh
    """
    if call["n"] <= 0:
        raise CommandError("Lock holder limit must be positive")
    if len(call.arguments) < 2:
        raise CommandError("Key prefix and child command must be specified")
    timeout_ns = call["timeout"] or call["try"]
    if timeout_ns < 0:
        raise CommandError("Timeout must be positive")
    if call["monitor-retry"] < 0:
        raise CommandError("Number for 'monitor-retry' must be >= 0")
    given_prefix, *words = call.arguments
    prefix = given_prefix.removeprefix("/")
    if call["n"] > 1 and not prefix:
        raise CommandError("Lock setup failed: missing prefix")
    call.agent_facts()
    name = call["name"] or f"Lock for '{' '.join(words)}' at '{given_prefix}'"
    # These blocks start before the session exists, so that a signal cannot leave a session behind.
    # SIGINT is set explicitly, because shells make background programs ignore it.
    with (
        handled_by(signal.default_int_handler, signal.SIGINT),
        ended_by_signals(),
        live_session(call.client, {"Name": name}, NO_SESSION) as session_id,
    ):
        if call["n"] == 1:
            holder: Holder = LockHolder(call.client, prefix, session_id)
            what = f"lock at path: {holder.key}"
        else:
            holder = SemaphoreHolder(call.client, prefix, session_id, limit=call["n"])
            what = f"semaphore (limit {call['n']}) at prefix: {prefix}"
        if not _acquire(call, holder, what, timeout_ns / 1e9 if timeout_ns else None):
            with contextlib.suppress(RegistryError):
                holder.release()
            raise CommandError(NOT_ACQUIRED)
        return _run_held(call, holder)


def _acquire(call: Invocation, holder: Holder, what: str, timeout_s: float | None) -> bool:
    """Wait for the lock. Returns False if the time is over or a signal arrived."""
    try:
        call.explain(f"Setting up {what}")
        call.explain("Attempting lock acquisition")
        return holder.acquire(timeout_s)
    except KeyboardInterrupt:
        return False
    except RegistryError as problem:
        raise CommandError(f"Lock acquisition failed: {problem}") from problem


def _run_held(call: Invocation, holder: Holder) -> int:
    ended: SimpleQueue[str] = SimpleQueue()
    over = threading.Event()
    monitoring = threading.Thread(target=_monitor, args=(call, holder, over, ended), daemon=True)
    monitoring.start()
    try:
        with handled_by(lambda number, frame: ended.put("signal"), *SIGNALS):
            status = _run_child(call, ended)
    finally:
        over.set()
        _release(call, holder)
    return 2 if status and call["child-exit-code"] else 0


def _run_child(call: Invocation, ended: SimpleQueue[str]) -> int:
    """Run the program until it ends, a signal arrives or the lock is lost.

    Returns its exit status. The status is 0 if the program was stopped, because existing scripts do
    not treat that as a failure.
    """
    words = call.arguments[1:]
    if call["shell"]:
        words = [os.environ.get("SHELL") or "/bin/sh", "-c", " ".join(words)]
    environment = {**os.environ, "CONSUL_LOCK_HELD": "true", "REGISTRY_LOCK_HELD": "true"}
    passes = call["pass-stdin"]
    call.explain("Starting handler")
    if passes:
        call.explain("Stdin passed to handler process")
    try:
        child = subprocess.Popen(
            words,
            stdin=None if passes else subprocess.DEVNULL,
            env=environment,
            # A program that reads from a terminal must stay in the foreground process group.
            start_new_session=not passes,
        )
    except OSError as problem:
        warn(f"Error starting handler: {start_error(words, problem)}")
        return 1

    def wait() -> None:
        child.wait()
        ended.put("child")

    waiting = threading.Thread(target=wait, daemon=True)
    waiting.start()
    reason = ended.get()
    if reason != "child":
        cause = "Lock lost" if reason == "lost" else "Shutdown triggered"
        call.explain(f"{cause}, killing child")
        _stop(child, waiting, group=not passes)
    if child.returncode:
        warn(f"Error running handler: {exit_text(child.returncode)}")
    if reason != "child":
        return 0
    call.explain("Child terminated, releasing lock")
    return child.returncode


def _stop(child: subprocess.Popen[bytes], waiting: threading.Thread, *, group: bool) -> None:
    for number in (signal.SIGTERM, signal.SIGKILL):
        with contextlib.suppress(ProcessLookupError):
            if group:
                os.killpg(child.pid, number)
            else:
                child.send_signal(number)
        waiting.join(KILL_GRACE_SECONDS)
        if not waiting.is_alive():
            return


def _monitor(
    call: Invocation, holder: Holder, over: threading.Event, ended: SimpleQueue[str]
) -> None:
    """Report when the lock is lost. If the agent has no leader, try some more times."""
    failures, index = 0, 0
    while not over.is_set():
        try:
            held, index = holder.still_held(index)
        except (Unavailable, ApiError) as problem:
            failures += 1
            passing = not isinstance(problem, ApiError) or problem.is_transient
            if not passing or failures > call["monitor-retry"]:
                break
            over.wait(MONITOR_RETRY_SECONDS)
            continue
        failures = 0
        if not held:
            break
    ended.put("lost")


def _release(call: Invocation, holder: Holder) -> None:
    with fails_as("Lock release failed"):
        holder.release()
    with fails_as("Lock cleanup failed"):
        cleaned = holder.clean_up()
    call.explain("Cleanup succeeded" if cleaned else "Cleanup aborted, lock in use")
