"""A pytest plugin that makes `subprocess.Popen` fork `python -m registry …`, on Linux.

A fork is a child of the test's process, so pipes, signals and exit statuses work as usual.
A program gets a new interpreter if a fork would differ from it:

* its command has options for Python, or another prefix than `env NAME=VALUE` and `ip netns exec`;
* it has other values of the variables that a process reads at its start, such as `PYTHONPATH`;
* `Popen` gets more than the streams, the directory and the environment;
* its test or file has the marker `fresh_interpreter`, or runs in a campaign.
"""

import ctypes
import inspect
import os
import pickle
import resource
import socket
import subprocess
import sys
import threading
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import patch
from weakref import ref

import pytest

from support.forking import server
from support.runs.campaign import IS_CAMPAIGN

#: The forks of one server share its hash seed, which would hide a state that depends on the order
#: of a set. So the three servers of a cluster come from different fork servers.
_HASH_SEEDS = 3

_START_VARIABLES = ("PYTHON", "LANG", "LC_", "LD_", "MALLOC_", "TZ")
_PLAIN_OPTIONS = {
    **dict.fromkeys(("executable", "preexec_fn", "gid", "gids", "uid")),
    **dict.fromkeys(("shell", "start_new_session"), False),
    **dict.fromkeys(("umask", "process_group"), -1),
    "close_fds": True,
    "pass_fds": (),
}
_PR_SET_CHILD_SUBREAPER = 36

_execute_child = vars(subprocess.Popen)["_execute_child"]
_adoption_lock = threading.Lock()


@contextmanager
def _adopting() -> Iterator[None]:
    """Become the parent of orphaned descendants. At other times, init must collect them."""
    prctl = ctypes.CDLL(None).prctl
    with _adoption_lock:
        prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            yield
        finally:
            prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


class _ForkServer:
    """A process of `server.py`, which starts with its first request."""

    def __init__(self, kind: str) -> None:
        self._command = [sys.executable, "-P", server.__file__, kind]
        self._environment = dict(os.environ)
        self._process: subprocess.Popen[bytes] | None = None
        self._lock = threading.Lock()
        self._forks: list[ref[subprocess.Popen[bytes]]] = []

    def count_forks(self) -> int:
        """Return the number of forks whose exit status nobody has read yet."""
        processes = filter(None, (each() for each in self._forks))
        return sum(each.returncode is None for each in processes)

    def fork(
        self, process: subprocess.Popen[bytes], request: server.Request, streams: list[int]
    ) -> None:
        """Start a fork, and set the id of `process`."""
        with self._lock:
            if self._process is None:
                self._start()
            with _adopting():
                socket.send_fds(self._socket, [pickle.dumps(request)], streams)
                process.pid = int(self._socket.recv(32))
            self._forks.append(ref(process))  # weak, so that a forgotten process still warns

    def _start(self) -> None:
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                self._command, stdin=theirs.fileno(), env=self._environment
            )
        assert self._socket.recv(32), "the fork server has failed; see its standard error"

    def close(self) -> None:
        if self._process:
            self._socket.close()
            self._process.kill()
            self._process.wait()


def _start_conditions(environment: Mapping[str, str]) -> object:
    """Return what a process takes from its parent, and a fork cannot change."""
    names = {name for name in environment if name.startswith(_START_VARIABLES)}
    variables = {name: environment[name] for name in names - {"PYTHONUNBUFFERED"}}
    return variables, Path("/proc/thread-self/ns/net").readlink()


def _umask() -> int:
    return int(Path("/proc/self/status").read_text().partition("Umask:")[2].split()[0], 8)


class _Forking:
    def __init__(self) -> None:
        self._conditions = _start_conditions(os.environ)
        self._for_agents = [_ForkServer("agent") for _ in range(_HASH_SEEDS)]
        self._for_commands = _ForkServer("command")

    def _execute(self, *arguments: Any) -> None:
        """Replaces the method in which `Popen` starts the process, after it has made the pipes."""
        given = inspect.signature(_execute_child).bind(*arguments).arguments
        environment = dict(os.environ if given["env"] is None else given["env"])
        words = list(given["args"]) if isinstance(given["args"], list | tuple) else []
        network = ""
        match words:
            case ["ip", "netns", "exec", name, *rest]:
                network = name
                words = rest
            case ["env", str(assignment), *rest] if "=" in assignment:
                name, _, value = assignment.partition("=")
                environment[name] = value
                words = rest
        if (
            words[:3] != [sys.executable, "-m", "registry"]
            or any(given[name] != plain for name, plain in _PLAIN_OPTIONS.items())
            or _start_conditions(environment) != self._conditions
        ):
            _execute_child(*arguments)
            return
        request = server.Request(
            arguments=[os.fsdecode(word) for word in words[3:]],
            directory=str(Path(given["cwd"] or ".").absolute()),
            environment={name: os.fsdecode(value) for name, value in environment.items()},
            network=network,
            open_files=resource.getrlimit(resource.RLIMIT_NOFILE),
            umask=_umask(),
        )
        ends = (given["p2cread"], given["c2pwrite"], given["errwrite"])
        streams = [number if end == -1 else end for number, end in enumerate(ends)]
        chosen = self._for_commands
        if words[3:4] == ["agent"]:
            chosen = min(self._for_agents, key=_ForkServer.count_forks)
        process = given["self"]
        chosen.fork(process, request, streams)
        process._child_created = True
        pipes = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        process._close_pipe_fds(*(given[name] for name in pipes))

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        def execute(*arguments: Any) -> None:
            self._execute(*arguments)

        is_fresh = item.get_closest_marker("fresh_interpreter")
        with nullcontext() if is_fresh else patch("subprocess.Popen._execute_child", execute):
            return (yield)

    def pytest_unconfigure(self) -> None:
        for each in (*self._for_agents, self._for_commands):
            each.close()


def pytest_configure(config: pytest.Config) -> None:
    if sys.platform == "linux" and not IS_CAMPAIGN:
        config.pluginmanager.register(_Forking())
