"""A cluster-wide lock, so that two copies of the `init` directory cannot rotate keys at once.

Each rotation would erase the other's new key. The lock is a KV entry that names the directory, so a
killed rotation can be resumed from there. It has no session, because `-deploy` may still be copying
files after any TTL has expired.
"""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from registry.cli.command import PROGRAM, CommandError
from registry.cli.output import warn
from registry.cli.rotate.agents import Agents, Behind
from registry.client import AgentUnreachable, ApiError

_KEY = "registry-rotations/lock"
_PATH = f"/v1/kv/{_KEY}"
_RELEASE_S = 5.0


@contextmanager
def cluster_lock(agents: Agents, directory: Path) -> Iterator[None]:
    """Hold the cluster-wide rotation lock. The caller must have locked `directory` first.

    Raises `CommandError` if another copy of the directory holds the lock.
    """
    own = f"{socket.gethostname()}:{directory.resolve()}"
    holder = ""

    def acquire() -> Behind:
        nonlocal holder
        try:
            is_new = agents.ask("PUT", _PATH, parameters={"cas": 0}, json_body=own)
        except ApiError as error:
            if not error.is_transient:
                raise
            # Go on without the lock, because the rotation may be needed to end an outage.
            warn(f"Warning! Make sure that no other rotation runs. The lock has failed: {error}")
            return {}
        holder = own if is_new else agents.ask("GET", _PATH, parameters={"raw": True})
        if holder != own:
            raise CommandError(
                f"Another rotation is running in {holder}. If it was killed, repeat it there, or "
                f"run `{PROGRAM} kv delete {_KEY}`"
            )
        return {}

    try:
        agents.until("no other rotation is known", acquire)
        yield
    finally:
        if holder == own:
            with suppress(AgentUnreachable, ApiError):
                agents.ask("DELETE", _PATH, timeout=_RELEASE_S)
