"""Identifies the caller for which a request runs: its flow key."""

from contextvars import ContextVar
from functools import lru_cache

#: A caller and its groups, widest first: ("10.1", "10.1.2", "10.1.2.3"). Groups share fairly at
#: each level, so a caller gains little from using many addresses.
FlowKey = tuple[str, ...]

#: The caller for which the running task works. Empty for the agent's own work, which has no limit.
current_caller: ContextVar[FlowKey] = ContextVar("current_caller", default=())


@lru_cache(maxsize=1024)
def caller_at(address: str) -> FlowKey:
    """Return (wide network, narrow network, address) for an IP address. "" is a unix socket."""
    if "." in address:
        address = address.removeprefix("::ffff:")
        return address.rsplit(".", 2)[0], address.rpartition(".")[0], address
    groups = address.partition("::")[0].split(":")
    return ":".join(groups[:3]), ":".join(groups[:4]), address or "unix"
