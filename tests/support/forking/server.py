"""A fork server: `python -P server.py KIND` does the imports for an `agent` or for a `command`.

Its standard input is a unix socket. For each request on it, a fork continues as
`python -m registry`, and the answer is the fork's process id. The server ends with the socket.
"""

import ctypes
import gc
import io
import os
import pickle
import pkgutil
import resource
import runpy
import socket
import sys
from importlib import import_module
from pathlib import Path
from typing import TypedDict

_REQUEST_BYTES_MAX = 1 << 20

# Only what all commands share, so that a command still fails if it forgets an import.
_COMMAND_MODULES = ("registry.cli.main", "registry.client", "registry.runtime.network_defaults")
_AGENT_MODULES = (
    "registry.app.agent",
    "registry.agent.process.main",
    "registry.agent.roles.client",
    "registry.agent.roles.server",
    "registry.agent.telemetry.host",
    "registry.http.front_ends",
    "registry.storage.rocks",
)


class Request(TypedDict):
    """What a new process would inherit. Its three standard streams come with the message."""

    arguments: list[str]
    directory: str
    environment: dict[str, str]
    #: The name of a network namespace to enter, or "".
    network: str
    open_files: tuple[int, int]
    umask: int


def _prepare_agents() -> None:
    """Do the work that is the same at each start of an agent."""
    from importlib.metadata import entry_points

    from registry import builtins, features
    from registry.plugins.discovery import GROUP
    from registry.state.machine import SCHEMA

    of_features = pkgutil.walk_packages(features.__path__, "registry.features.")
    of_plugins = (each.module for each in entry_points(group=GROUP))
    for name in (*_AGENT_MODULES, *(each.name for each in of_features), *of_plugins):
        import_module(name)
    builtins.register_state()
    _ = SCHEMA.command_decoder, SCHEMA.query_decoder


def _serve(requests: socket.socket) -> tuple[Request, list[int]]:
    """Return only in a fork, with its request and its streams.

    A middle process forks again and exits, so that the sender of the request adopts the fork.
    """
    while True:
        message, streams, _, _ = socket.recv_fds(requests, _REQUEST_BYTES_MAX, 3)
        if not message:
            os._exit(0)
        reading, writing = os.pipe()
        if not (middle := os.fork()):
            if pid := os.fork():
                os.write(writing, b"%d" % pid)
                os._exit(0)
            return pickle.loads(message), streams
        os.waitpid(middle, 0)
        for descriptor in (*streams, writing):
            os.close(descriptor)
        requests.send(os.read(reading, 32))
        os.close(reading)


def _inherit(request: Request, streams: list[int]) -> None:
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
    os.closerange(3, max(streams) + 3)  # also the pipe to the server
    if request["network"]:
        with Path("/run/netns", request["network"]).open("rb") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
    os.chdir(request["directory"])
    os.umask(request["umask"])
    resource.setrlimit(resource.RLIMIT_NOFILE, request["open_files"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.argv[1:] = request["arguments"]
    sys.path.insert(0, str(Path.cwd()))
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        stream = _open_stream(number, getattr(sys, name))
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def _open_stream(number: int, old: io.TextIOWrapper) -> io.TextIOWrapper:
    """Return a standard stream with the buffering that a new interpreter would choose."""
    is_unbuffered = number > 0 and bool(os.environ.get("PYTHONUNBUFFERED"))
    return io.TextIOWrapper(
        os.fdopen(number, "wb" if number else "rb", 0 if is_unbuffered else -1, closefd=False),
        old.encoding,
        old.errors,
        newline="\n",
        line_buffering=not is_unbuffered and (number == 2 or os.isatty(number)),
        write_through=is_unbuffered,
    )


def main() -> None:
    gc.disable()
    for name in _COMMAND_MODULES:
        import_module(name)
    if sys.argv[1] == "agent":
        _prepare_agents()
    assert len(list(Path("/proc/self/task").iterdir())) == 1, "a fork would lose the other threads"
    gc.freeze()
    gc.enable()
    with socket.socket(fileno=os.dup(0)) as requests:
        requests.send(b"ready")
        request, streams = _serve(requests)
    _inherit(request, streams)
    runpy.run_module("registry", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
