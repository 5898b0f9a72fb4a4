"""`ConfigEntry`: configuration entries, and the defaults that they give to a service.

Go cannot decode a struct whose type depends on a field. So the arguments and replies that hold
entries are bytes, with several encoded values in them; the kind comes first.
"""

import asyncio
from contextlib import suppress
from typing import Any, Final

from .. import codec
from .call import Call, CallError, Methods, Reply
from .rows import encoded

methods = Methods()

#: An entry of this kind is encoded twice: as a struct, which is then wrapped in bytes.
_WRAPPED_KIND: Final = "proxy-defaults"

#: The fields that a service inherits from `proxy-defaults`, unless its `service-defaults` set them.
_INHERITED: Final = ("MeshGateway", "Expose", "Mode", "TransparentProxy", "MutualTLSMode")


def _packed(*values: Any) -> bytes:
    return b"".join(part for value in values for part in encoded(value))


def _wrapped(entry: dict[str, Any]) -> Any:
    return codec.encode(entry) if entry["Kind"] == _WRAPPED_KIND else entry


def _entry(call: Call) -> dict[str, Any]:
    """Return the entry of a write, in the form of the API."""
    entry: Any = call.arguments.get("Entry")
    try:
        entry = codec.decode(codec.as_bytes(entry)) if isinstance(entry, str) else entry
        fields = {**entry, "Kind": call.text("Kind"), "Hash": None}
    except (ValueError, TypeError) as error:
        raise CallError(f"invalid entry: {error}") from None
    return dict(call.to_json(fields))


def _cas(call: Call, entry: dict[str, Any]) -> list[tuple[str, str]]:
    return [("cas", str(entry.get("ModifyIndex", 0)))] if call.text("Op").endswith("-cas") else []


def _kind(call: Call) -> str:
    if "/" in (kind := call.text("Kind")):
        raise CallError(f"invalid config entry kind: {kind[:100]}")
    return kind


@methods.add("ConfigEntry.Apply")
async def apply(call: Call) -> Any:
    entry = _entry(call)
    return (await call.send("PUT", "/v1/config", "", _cas(call, entry), body=entry)).value()


@methods.add("ConfigEntry.Delete")
async def delete(call: Call) -> Any:
    entry = _entry(call)
    name = f"{_kind(call)}/{entry.get('Name', '')}"
    reply = await call.send("DELETE", "/v1/config/", name, _cas(call, entry))
    return {"Deleted": reply.value() is not False}


@methods.add("ConfigEntry.Get")
async def get(call: Call) -> Any:
    reply = await _read(call, _kind(call), call.text("Name"))
    if (entry := reply.value()) is None:
        return _packed("", reply.meta)
    return _packed(entry["Kind"], _wrapped(entry), reply.meta)


@methods.add("ConfigEntry.List")
async def list_entries(call: Call) -> Any:
    kind = _kind(call)
    reply = await call.send("GET", "/v1/config/", kind)
    rows = await reply.rows(_wrapped)
    assert rows is not None
    return _packed(rows.count, kind, {"Kind": kind, "Entries": rows, **reply.meta})


async def _read(call: Call, kind: str, name: str) -> Reply:
    return await call.get("/v1/config/", f"{kind}/{name}")


@methods.add("ConfigEntry.ResolveServiceConfig")
async def resolve_service(call: Call) -> Any:
    """Return a service's merged defaults, without those for upstreams, which need the mesh."""
    entries = (("service-defaults", call.text("Name")), (_WRAPPED_KIND, "global"))
    if call.argument("MinQueryIndex", int):
        await _until_one_changes(call, entries)
    replies = [await _read(call.having(MinQueryIndex=0), *entry) for entry in entries]
    own, shared = (reply.value() or {} for reply in replies)
    protocol = {"protocol": own["Protocol"]} if own.get("Protocol") else {}
    resolved = {
        "ProxyConfig": (shared.get("Config") or {}) | protocol or None,
        **{name: own.get(name) or shared.get(name) for name in _INHERITED},
        **max((reply.meta for reply in replies), key=lambda meta: meta["Index"]),
    }
    return codec.encode(resolved)


async def _until_one_changes(call: Call, entries: tuple[tuple[str, str], ...]) -> None:
    async def wait(kind: str, name: str) -> None:
        with suppress(CallError):  # the following read reports the error
            await _read(call, kind, name)

    async with asyncio.TaskGroup() as group:
        reads = [group.create_task(wait(*entry)) for entry in entries]
        await asyncio.wait(reads, return_when=asyncio.FIRST_COMPLETED)
        for read in reads:
            read.cancel()
