"""`lock`: runs a program while holding a lock, or one of N places of a semaphore.

Three events can end it: the program ends, the lock is lost, or a signal arrives. Threads keep the
session alive and watch the key. All events go into one queue, and the main thread handles the first
one. The queue is a `SimpleQueue`, because a signal handler may use it at any moment.

The program has the deadline that `registry.client_rules.locks` explains. Each renewal moves the
deadline, which is enforced even while this process is paused (`registry.programs`):

    last good renewal is sent      SIGTERM   SIGKILL   the session may expire
    0 s                            11 s      14 s      15 s
"""

import contextlib
import random
import signal
import sys
import threading
import time
from queue import SimpleQueue

from registry.cli.command import CommandError, Invocation, command, duration_flag, fails_as
from registry.cli.locks import (
    TIMES,
    Deadline,
    Holder,
    Lease,
    LockHolder,
    SemaphoreHolder,
    SessionEnded,
    live_session,
)
from registry.cli.output import warn
from registry.cli.processes import ended_by_signals, ending_signals, exit_text, handled_by
from registry.client import ApiError
from registry.errors import RegistryError, Unavailable
from registry.programs.program import (
    Program,
    inherited_descriptors,
    inherited_environment,
    user_shell,
)
from registry.programs.start_errors import start_error
from registry.runtime.backoff import retry_pause_s
from registry.values.text.goflags import Flag, integer, switch, validate_no_flags

#: Pause before the lock is checked again after an error.
MONITOR_RETRY_SECONDS = 2.0
#: How long before the session can expire the program gets SIGTERM, and SIGKILL.
TERM_BEFORE_SECONDS, KILL_BEFORE_SECONDS = TIMES.ttl_s - TIMES.safe_s, 1.0

NO_SESSION = "Lock acquisition failed: failed to create session"
NOT_ACQUIRED = "Shutdown triggered or timeout during lock acquisition"
#: The messages for a lost lock, by the reason for which the program has ended.
FAILURES = {
    "lost": "Lock lost: the program was stopped",
    "expired": "Lock lost: the program was stopped, because the session was not renewed in time",
}


@command(
    "lock [options] prefix child...",
    switch("child-exit-code", "Exit with status 2 if the program fails."),
    Flag("monitor-retry", "Failed checks of the lock to tolerate; default 3.", integer, 3),
    Flag("n", "Maximum number of holders; more than 1 makes it a semaphore.", integer, 1),
    Flag("name", "Name of the session.", default=""),
    switch("pass-stdin", "Pass standard input to the program."),
    switch("shell", "Run the program through a shell; default true.", default=True),
    duration_flag(
        "timeout", "Give up if the lock is not acquired in this time; 0 waits without limit."
    ),
    duration_flag("try", "Old name of -timeout."),
    switch("verbose", "Print each step."),
    takes_program=True,
    is_consuls=True,
    shown_by="kv get -recurse",
)
def lock(call: Invocation) -> int:
    """Takes a lock, or with -n one of several slots, runs a program and releases the
    lock when it ends. If the lock is lost or a signal ends this command, the program and all
    its children get SIGTERM, and SIGKILL after 5 s. If the session cannot be renewed, they get
    SIGTERM after 11 s and SIGKILL after 14 s, before another holder can start. A lost lock
    gives exit status 1. It keeps waiting for the lock across restarts and elections.

    If the program exits by itself, what it has started in the background runs on without the lock.

    Do not delete the keys of a held lock: the next holder then starts at once, while the old
    program may run for 5 s more.

    The token needs key:write on the prefix, and session:write and agent:read on the agent's node.

    The program's environment has CONSUL_LOCK_HELD=true, and in REGISTRY_LOCK_FENCE a fencing
    number that is greater than that of every earlier holder. Send it with each write, so that
    the receiver can reject the late writes of an earlier holder.

    $ registry lock jobs/cleanup ./cleanup.sh
    $ registry lock -n=3 jobs/import ./import.sh
    """
    if call["n"] <= 0:
        raise CommandError("Lock holder limit must be positive")
    if len(call.arguments) < 2:
        raise CommandError("Key prefix and child command must be specified")
    validate_no_flags(call.command.all_flags, call.arguments[1:2])  # the name of the child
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
    session: dict[str, object] = {"Name": name, "LockDelay": f"{TIMES.lock_delay_s:g}s"}
    # Install the handlers before the session exists, so that a signal cannot leak the session.
    # SIGINT is set explicitly, because shells make background programs ignore it.
    with (
        handled_by(signal.default_int_handler, signal.SIGINT),
        ended_by_signals(),
        live_session(call.client, session, NO_SESSION) as lease,
    ):
        fence = _acquire(call, prefix, lease, Deadline(timeout_ns / 1e9 if timeout_ns else None))
        holder = _holder(call, prefix, lease)
        if fence is None:
            with contextlib.suppress(RegistryError):
                holder.release()
            raise CommandError(NOT_ACQUIRED)
        return _run_held(call, holder, lease, fence)


def _holder(call: Invocation, prefix: str, lease: Lease) -> Holder:
    """Return the lock or, with -n, the semaphore, bound to the lease's current session."""
    if call["n"] == 1:
        return LockHolder(call.client, prefix, lease.session_id)
    return SemaphoreHolder(call.client, prefix, lease.session_id, limit=call["n"])


def _acquire(call: Invocation, prefix: str, lease: Lease, deadline: Deadline) -> int | None:
    """Wait for the lock. Returns the fencing number; None if the time is over or a signal came."""
    try:
        if call["n"] == 1:
            call.explain(f"Setting up lock at path: {_holder(call, prefix, lease).key}")
        else:
            call.explain(f"Setting up semaphore (limit {call['n']}) at prefix: {prefix}")
        call.explain("Attempting lock acquisition")
        return _acquire_despite_outages(call, prefix, lease, deadline)
    except KeyboardInterrupt:
        return None
    except RegistryError as error:
        raise CommandError(f"Lock acquisition failed: {error}") from error


def _acquire_despite_outages(
    call: Invocation, prefix: str, lease: Lease, deadline: Deadline
) -> int | None:
    """Acquire the lock, retrying while the agent is unreachable or has no leader.

    Returns the fencing number, or None after the deadline. Raises `RegistryError` for a refusal.
    """
    failures = 0
    reported = ""
    while True:
        try:
            if failures:
                _restore_session(_holder(call, prefix, lease), lease)
            holder = _holder(call, prefix, lease)
            if not holder.acquire(deadline.total_left()):
                return None
            lease.renew()  # so that the program starts with a whole TTL
            return holder.fencing_number()
        except (Unavailable, ApiError) as error:
            if isinstance(error, ApiError) and not error.is_transient:
                raise
            if reported != str(error):
                reported = str(error)
                warn(f"Still waiting for the lock after an error: {error}")
        time.sleep(min(retry_pause_s(failures, random.Random()), deadline.left()))
        failures += 1
        if not deadline.left():
            return None


def _restore_session(holder: Holder, lease: Lease) -> None:
    """Renew the session, or replace it if it has ended."""
    try:
        lease.renew()
    except SessionEnded:
        holder.release()  # deletes the semaphore's key for the old session
        lease.create_session()


def _run_held(call: Invocation, holder: Holder, lease: Lease, fence: int) -> int:
    ended: SimpleQueue[str] = SimpleQueue()
    over = threading.Event()
    monitoring = threading.Thread(target=_monitor, args=(call, holder, over, ended), daemon=True)
    monitoring.start()
    reason = ""
    try:
        with handled_by(lambda *_: ended.put("signal"), signal.SIGINT, *ending_signals()):
            reason, status = _run_child(call, lease, fence, ended)
    finally:
        over.set()
        if reason == "lost":
            with contextlib.suppress(CommandError):
                _release(call, holder)
        elif reason != "expired":  # after failed renewals, a release would fail too
            _release(call, holder)
    if reason in FAILURES:
        raise CommandError(FAILURES[reason])
    # If a signal to `registry lock` stopped the program, that is not a failure. Existing scripts
    # expect this.
    return 2 if reason == "child" and status and call["child-exit-code"] else 0


def _run_child(
    call: Invocation, lease: Lease, fence: int, ended: SimpleQueue[str]
) -> tuple[str, int]:
    """Run the program until it exits or must be stopped. Returns the reason and its status."""
    words = call.arguments[1:]
    if call["shell"]:
        words = [user_shell(), "-c", " ".join(words)]
    held = {"CONSUL_LOCK_HELD": "true", "REGISTRY_LOCK_HELD": "true"}
    passes = call["pass-stdin"]
    call.explain("Starting handler")
    if passes:
        call.explain("Stdin passed to handler process")
    try:
        program = Program(
            words,
            environment={**inherited_environment(), **held, "REGISTRY_LOCK_FENCE": str(fence)},
            stdin=0 if passes else b"",
            inherited=inherited_descriptors(),
            # On other systems, the children can only be found by a process group of their own.
            shares_terminal=passes or sys.platform == "linux",
            keeps_background=True,
            deadline=_deadline(lease.valid_until),
            on_end=lambda: ended.put("child"),
        )
        with program:
            lease.follow(lambda valid_until: program.set_deadline(*_deadline(valid_until)))
            reason = _first_reason(ended)
            if reason == "child":
                program.wait()  # lets its background processes run on
        status = program.wait()
    except OSError as error:
        warn(f"Error starting handler: {start_error(words, error)}")
        return "child", 1
    reason = "expired" if program.has_expired else reason
    if reason != "child":
        call.explain(
            f"{'Shutdown triggered' if reason == 'signal' else 'Lock lost'}, killing child"
        )
    if status:
        warn(f"Error running handler: {exit_text(status)}")
    if reason == "child":
        call.explain("Child terminated, releasing lock")
    return reason, status


def _first_reason(ended: SimpleQueue[str]) -> str:
    """Wait for an event. Ctrl-C also reaches the program, whose end may be reported first."""
    reason = ended.get()
    while reason == "child" and not ended.empty():
        if ended.get() == "signal":
            return "signal"
    return reason


def _deadline(valid_until: float) -> tuple[float, float]:
    return valid_until - TERM_BEFORE_SECONDS, valid_until - KILL_BEFORE_SECONDS


def _monitor(
    call: Invocation, holder: Holder, over: threading.Event, ended: SimpleQueue[str]
) -> None:
    """Watch the lock, and put "lost" into `ended` when it is no longer held.

    Up to -monitor-retry transient errors in a row are tolerated.
    """
    failures = 0
    index = 0
    while not over.is_set():
        try:
            held, index = holder.still_held(index)
        except (Unavailable, ApiError) as error:
            failures += 1
            passing = not isinstance(error, ApiError) or error.is_transient
            if not passing or failures > call["monitor-retry"]:
                break
            over.wait(MONITOR_RETRY_SECONDS)
            continue
        except RegistryError:
            break  # another client has overwritten the lock's key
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
