"""Time limits for the exit of a process, tested in separate processes."""

import errno
import signal
import subprocess
import sys

import pytest

from registry.agent.process.watchdog import exit_reason
from registry.errors import DiskFull, DuplicateServer, LeftOut, RegistryError, StorageError

#: Code that hangs while a process exits.
HANGING = {
    "nothing": "",
    "a thread that is joined at exit": "threading.Thread(target=time.sleep, args=(60,)).start()",
    "the main thread": "time.sleep(60)",
    "a call that keeps the interpreter's lock": "ctypes.PyDLL(None).sleep(60)",
}

#: Code after which no stall of the process can cut off the last line of the log.
PATIENT = "import registry.agent.process.watchdog as module\n"
PATIENT += "module._WITHOUT_INTERPRETER_S = module._LAST_LOG_S = 60\n"


def run(code: str) -> tuple[int, list[str]]:
    """Return the exit status and the lines on standard error. Raises if the process hangs."""
    imports = [
        "import ctypes, os, signal, sys, threading, time",
        "from registry.agent.process.watchdog import *",
        "from registry.agent.process.signals import *",
    ]
    done = subprocess.run(
        [sys.executable, "-c", "\n".join([*imports, code])],
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    return done.returncode, done.stderr.splitlines()


@pytest.mark.parametrize("what", HANGING)
def test_a_process_exits_in_time_if_something_hangs(what: str) -> None:
    limit_s = 60 if what == "nothing" else 0.3
    code = f"ShutdownWatchdog('').exit_after({limit_s}, 'the disk hangs')\n{HANGING[what]}"
    status, output = run(code if "lock" in what else PATIENT + code)
    assert status == (0 if what == "nothing" else 1)
    if "lock" not in what and status:
        assert "the disk hangs" in output[-1]


def test_a_later_limit_replaces_an_earlier_one_except_after_a_failure() -> None:
    code = "watchdog = ShutdownWatchdog('')\n"
    code += "watchdog.exit_after(0.1, 'early')\nwatchdog.exit_after({}, 'late')\n"
    assert run(code.format(60) + "time.sleep(0.5)") == (0, [])
    failing = PATIENT + "module.FAILED_S = 0.2\n"
    failing += "watchdog = ShutdownWatchdog('')\n"
    failing += "watchdog.failed(OSError(5, 'gone'))\nwatchdog.exit_after(60, 'late')\n"
    status, output = run(failing + "time.sleep(60)")
    assert status == 1
    assert "gone: check the disk" in output[-1]


def test_signals_are_handled_while_the_main_thread_hangs() -> None:
    """Python runs signal handlers in the main thread, which is blocked in a call here."""
    code = """
def hear(number):
    print(signal.Signals(number).name, file=sys.stderr, flush=True)
    os._exit(7)
handle_signals({signal.SIGTERM: lambda: hear(signal.SIGTERM)})
threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGTERM)).start()
blocked = ctypes.CDLL(None)
while True:
    blocked.sleep(60)
"""
    assert run(code) == (7, [signal.SIGTERM.name])


@pytest.mark.parametrize(
    ("cause", "output"),
    [
        (DiskFull("no room: free some space"), "no room: free some space"),
        (StorageError("cannot write"), "cannot write: check the disk of the data directory"),
        (RegistryError("two leaders"), "two leaders: start the agent again"),
        (OSError(errno.EIO, "bad"), "[Errno 5] bad: check the disk"),
        (TimeoutError("no peer"), "TimeoutError: no peer: the traceback"),
        (KeyError("x"), "KeyError: 'x': this is a bug"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_the_exit_reason_names_the_remedy(cause: Exception, output: str) -> None:
    assert exit_reason(cause).startswith(output)


def test_a_copy_is_not_told_to_check_its_disk_and_start_again() -> None:
    assert exit_reason(DuplicateServer("a copy; empty it")) == "a copy; empty it"
    assert exit_reason(LeftOut("choose a side")) == "choose a side"
