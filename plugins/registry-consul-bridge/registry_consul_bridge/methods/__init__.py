"""The methods that Consul's client agents call on a server.

Each method is translated into a request to the agent's own HTTP API, with the caller's token and
address. So the API decides about permissions, limits and filtering. A module has the methods of one
family, and `call.Call` does what they have in common.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from registry.hooks import PluginContext

from .. import codec
from ..caller import Caller
from . import catalog, certificates, cluster, health, kv, session, txn
from .call import Call, Method, Rows
from .call import CallError as CallError

_MODULES: Final = (catalog, certificates, cluster, health, kv, session, txn)

METHODS: Final[dict[str, Method]] = {
    name: method for module in _MODULES for name, method in module.methods.items()
}


async def answer(context: PluginContext, caller: Caller, method: str, arguments: bytes) -> bytes:
    """Return the encoded reply to a call. Raises `CallError`. Cancelling it ends the request."""
    if method not in METHODS:
        # Client agents know this text, and then use an older method if there is one.
        raise CallError(f"rpc: can't find method {method[:100]}")
    try:
        given = codec.decode(arguments)
        if not isinstance(given, dict | None):
            raise ValueError("not a struct")
    except ValueError as error:
        raise CallError(f"invalid arguments: {error}") from None
    return b"".join(_encoded(await METHODS[method](Call(context, caller, given or {}))))


def _encoded(value: Any) -> Iterator[bytes]:
    if isinstance(value, Rows):
        yield codec.packer().pack_array_header(value.count)
        yield from value.parts
    elif isinstance(value, dict) and _has_rows(value):
        yield codec.packer().pack_map_header(len(value))
        for name, item in value.items():
            yield codec.encode(name)
            yield from _encoded(item)
    else:
        yield codec.encode(value)


def _has_rows(struct: dict[str, Any], levels: int = 2) -> bool:
    return any(
        isinstance(each, Rows) or (levels > 1 and isinstance(each, dict) and _has_rows(each, 1))
        for each in struct.values()
    )
