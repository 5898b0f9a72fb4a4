"""The methods that Consul's client agents call on a server.

Each method is translated into a request to the agent's own HTTP API, with the caller's token and
address. So the API decides about permissions, limits and filtering. A module has the methods of one
family, and `call.Call` does what they have in common.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from registry.hooks import PluginContext

from ..caller import ConsulClient
from . import (
    absent,
    acl,
    catalog,
    certificates,
    cluster,
    config_entries,
    health,
    internal,
    kv,
    operator,
    queries,
    resolution,
    session,
    txn,
)
from .call import Call, Method
from .call import CallError as CallError
from .rows import encoded

_MODULES: Final = (
    *(catalog, certificates, cluster, health, kv, session, txn),
    *(absent, acl, config_entries, internal, operator, queries, resolution),
)

METHODS: Final[dict[str, Method]] = {
    name: method for module in _MODULES for name, method in module.methods.items()
}


async def answer(
    context: PluginContext, caller: ConsulClient, method: str, arguments: bytes
) -> bytes:
    """Return the encoded reply to a call. Raises `CallError`. Cancelling it ends the request."""
    if method not in METHODS:
        # Client agents know this text, and then use an older method if there is one.
        raise CallError(f"rpc: can't find method {method[:100]}")
    return b"".join(encoded(await METHODS[method](Call.decoded(context, caller, arguments))))


@contextmanager
def counted(context: PluginContext, caller: ConsulClient, label: str) -> Iterator[None]:
    """Count a call in the metrics. An unexpected exception is logged, and becomes a `CallError`."""
    context.metrics.count("calls", method=label)
    try:
        yield
    except Exception as error:
        context.metrics.count("call_errors")
        if isinstance(error, CallError):
            raise
        context.logger.exception("call failed: peer=%s method=%s", caller.address, label)
        text = f"internal error: {type(error).__name__}; the log of {context.node_name} has details"
        raise CallError(text) from error
