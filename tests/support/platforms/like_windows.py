"""Makes this process lack the modules and functions that Python lacks on Windows.

It is an imitation: paths, permissions, sockets and the event loop stay those of this machine.
"""

import asyncio
import signal
import socket
import sys
from functools import partial
from importlib import import_module

_MODULES = "fcntl grp pty pwd readline resource syslog termios tty uvloop"
_NAMES = {
    "os": "chown fchmod fchown fdatasync fork getegid geteuid getgid getloadavg getpgid getpgrp "
    "getuid killpg mkfifo nice pread pwrite register_at_fork sched_getaffinity setsid statvfs "
    "sysconf uname O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK",
    "signal": "alarm pause pthread_kill pthread_sigmask setitimer sigwait ITIMER_REAL",
    "socket": "AF_UNIX MSG_DONTWAIT SOCK_NONBLOCK SO_REUSEPORT TCP_USER_TIMEOUT",
    "select": "poll",
    "time": "clock_gettime tzset CLOCK_BOOTTIME CLOCK_MONOTONIC",
}
_SIGNALS = {"SIGABRT", "SIGFPE", "SIGILL", "SIGINT", "SIGSEGV", "SIGTERM"}
#: These would look for the parts of Windows, so they are imported first.
_PORTABLE = "ctypes.util getpass httpx multiprocessing.connection psutil shutil uuid zoneinfo"


def imitate() -> None:
    for module in _PORTABLE.split():
        import_module(module)
    vars(socket)["socketpair"] = partial(socket.socketpair, socket.AF_UNIX)  # Windows has its own
    for module in _MODULES.split():
        sys.modules[module] = None  # type: ignore[assignment]
    for module, names in _NAMES.items():
        for name in names.split():
            vars(import_module(module)).pop(name, None)
    for name in signal.Signals.__members__.keys() - _SIGNALS:
        delattr(signal, name)
    del asyncio.SelectorEventLoop.add_signal_handler
    vars(sys)["platform"] = "win32"
