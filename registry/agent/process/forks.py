"""Takes the agent's ports and locks away from the processes that a plugin forks.

A fork inherits every descriptor. If it outlived the agent, the next agent could not bind its ports
or lock its data, and clients would wait on connections that no process serves. So the child gives
up the sockets on the agent's addresses, and the locks in the data directory. It keeps all other
descriptors, because the plugin may have opened them for the child.

The child finds its descriptors in `/proc`, so this works only on Linux.
"""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from registry.agent.process.listen_sockets import configured_listeners, server_ports
from registry.config.values import AgentConfig
from registry.runtime import start_state


@contextmanager
def withheld_from_forks(config: AgentConfig) -> Iterator[None]:
    """Make the forks that begin during a `with` block give up the agent's ports and locks."""
    addresses: set[int | str] = {each.port for each in server_ports(config)}
    for each in configured_listeners(config):
        if each.address.startswith("unix://"):
            addresses.add(str(Path(start_state.socket_path(each.address.removeprefix("unix://")))))
    data_dir = os.path.realpath(config.data_dir) if config.data_dir else ""
    is_active = True

    def release() -> None:
        nonlocal is_active
        if is_active:
            is_active = False  # the child's own forks have nothing more to give up
            with suppress(OSError):
                _release(addresses, data_dir)

    os.register_at_fork(after_in_child=release)
    try:
        yield
    finally:
        is_active = False  # the function cannot be unregistered


def _release(addresses: set[int | str], data_dir: str) -> None:
    with open(os.devnull, "r+b", buffering=0) as null:
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            with suppress(OSError):  # the descriptor of the listing is already closed
                if _is_agents(descriptor, addresses, data_dir):
                    # Keep the number in use, because an object of the agent may still close it.
                    os.dup2(null.fileno(), descriptor, inheritable=False)


def _is_agents(descriptor: int, addresses: set[int | str], data_dir: str) -> bool:
    target = os.readlink(f"/proc/self/fd/{descriptor}")
    if target.startswith("socket:"):
        return _local_address(descriptor) in addresses
    if data_dir and Path(target).is_relative_to(data_dir):
        return b"FLOCK" in Path(f"/proc/self/fdinfo/{descriptor}").read_bytes()
    return False


def _local_address(descriptor: int) -> object:
    """Return the port of an internet socket, or the path of a unix socket."""
    # With a default timeout, a new object would make the socket non-blocking, also for the agent.
    # It skips that step if its type says that the socket is non-blocking already.
    sock = socket.socket(type=socket.SOCK_NONBLOCK, fileno=descriptor)
    try:
        name = sock.getsockname()
        return name[1] if sock.family in (socket.AF_INET, socket.AF_INET6) else name
    finally:
        sock.detach()
