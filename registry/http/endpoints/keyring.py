"""`/v1/operator/keyring`: lists and changes the keys that encrypt gossip."""

from base64 import b64decode

from registry.api_objects.keys import FingerprintsObject, PoolKeysObject
from registry.http.api import ApiRequest, HttpError, Parts, Routes
from registry.http.operations import (
    BOOLEAN,
    TEXT,
    ErrorResponse,
    Parsed,
    Requires,
    parse_bool,
    rejections,
)
from registry.http.requests.bodies import json_body
from registry.http.requests.params import NO_BOOL, NO_INT
from registry.http.schemas.body_readers import fields, read_body, text
from registry.values.encryption.fingerprints import Fingerprints
from registry.values.encryption.gossip_keys import KeyOperation, PoolKeys
from registry.values.members import MemberStatus
from registry.values.text.quote import listed

routes = Routes()

RELAY_FACTOR_MAX = 5

_RELAY_FACTOR = Parsed(
    "relay-factor",
    "Number of other nodes that relay each response.",
    {"type": "integer", "minimum": 0, "maximum": RELAY_FACTOR_MAX},
    parse=int,
    invalid=ErrorResponse(400, f"Bad request: Error parsing relay factor: {NO_INT}"),
)
_LOCAL_ONLY = Parsed(
    "local-only",
    "Do not query other datacenters; only allowed when listing keys.",
    BOOLEAN,
    parse=parse_bool,
    invalid=ErrorResponse(400, f"Bad request: Error parsing local-only: {NO_BOOL}"),
)
_NO_KEYS = ErrorResponse(
    500, "no gossip encryption is in use on this agent: Keyring is empty (encryption not enabled)"
)
_FAILURES = rejections("… error occurred:…", "… errors occurred:…")

_READ = Requires("keyring", "", "read")
_WRITE = Requires("keyring", "", "write")

_KEYRING: Parts = (_RELAY_FACTOR, _LOCAL_ONLY, _NO_KEYS, *_FAILURES)
_KEY = json_body({"type": "object", "properties": {"Key": TEXT}, "required": ["Key"]})


@routes.get("/v1/operator/keyring", *_KEYRING, _READ)
async def list_keys(request: ApiRequest) -> list[PoolKeysObject]:
    """List the gossip keys."""
    return [
        PoolKeysObject.of(
            pool,
            datacenter=request.caller.datacenter,
            segment="",
            keys=dict(sorted(pool.keys.items())),
            primary_keys=dict(sorted(pool.primary_keys.items())),
            num_nodes=pool.nodes,
        )
        for pool in await _run_in_pools(request, KeyOperation.LIST, b"")
    ]


@routes.get("/v1/operator/keyring/fingerprints", Requires("acl", "", "write"))
async def fingerprints(request: ApiRequest) -> list[FingerprintsObject]:
    """Ask each member of the datacenter which gossip key and authorities it has in its files.

    Each member reports the files as of its start or last reload. Members that have left are
    omitted. A rotation must miss no agent, so no name is hidden, and the call needs the same
    permission as a snapshot.
    """
    membership = request.agent.membership
    answers = await membership.fingerprints()
    return [
        FingerprintsObject.of(
            answers.get(each.name, Fingerprints()),
            node=each.name,
            alive=each.status is MemberStatus.ALIVE,
            answered=each.name in answers,
        )
        for each in membership.members()
        if each.status is not MemberStatus.LEFT
    ]


@routes.post("/v1/operator/keyring", *_KEYRING, _KEY, _WRITE, is_consuls=True)
async def install(request: ApiRequest) -> None:
    """Install a gossip key on all nodes."""
    await _run_in_pools(request, KeyOperation.INSTALL, await _key(request))


@routes.put("/v1/operator/keyring", *_KEYRING, _KEY, _WRITE, is_consuls=True)
async def use(request: ApiRequest) -> None:
    """Make an installed gossip key the primary one, used to encrypt."""
    await _run_in_pools(request, KeyOperation.USE, await _key(request))


@routes.delete("/v1/operator/keyring", *_KEYRING, _KEY, _WRITE, is_consuls=True)
async def remove(request: ApiRequest) -> None:
    """Remove a gossip key from all nodes."""
    await _run_in_pools(request, KeyOperation.REMOVE, await _key(request))


async def _key(request: ApiRequest) -> bytes:
    """Return the key in the body, or b"" if it is invalid. Every node rejects an empty key."""
    try:
        given = await read_body(request, fields(key=text), "keyringArgs")
        return b64decode(given.get("key", ""), validate=True)
    except HttpError as error:
        raise HttpError(error.status, f"Bad request: {error.text}") from error
    except ValueError:
        return b""


async def _run_in_pools(request: ApiRequest, operation: KeyOperation, key: bytes) -> list[PoolKeys]:
    """Run a keyring operation in each gossip pool (LAN and WAN).

    If some nodes fail, raise `HttpError` 500 and list them for each pool. Retrying is safe.
    """
    agent = request.agent
    relay_factor = _RELAY_FACTOR.of(request) or 0
    if not 0 <= relay_factor <= RELAY_FACTOR_MAX:
        reason = f"Relay factor must be in range: [0, {RELAY_FACTOR_MAX}]"
        raise HttpError(400, f"Bad request: Invalid relay-factor: {reason}")
    # Only validate `local-only`. It has no effect, because other datacenters are never asked.
    if _LOCAL_ONLY.of(request) and operation is not KeyOperation.LIST:
        reason = "local-only can only be set for list requests"
        raise HttpError(400, f"Bad request: Invalid use of local-only: {reason}")
    pools = await agent.membership.keys(
        operation, key, relay_factor=relay_factor, token=request.token
    )
    if not pools:
        raise _NO_KEYS.error()
    if failures := [
        failure for pool in pools for failure in _pool_errors(pool, request.caller.datacenter)
    ]:
        raise HttpError(500, listed(failures))
    return pools


def _pool_errors(pool: PoolKeys, datacenter: str) -> list[str]:
    """Return an error for the pool and one for each node with a message, or [] if all succeeded."""
    if pool.errors:
        counted = f"{pool.errors}/{pool.nodes} nodes reported failure"
    elif pool.answers < pool.nodes:
        counted = f"{pool.answers}/{pool.nodes} nodes reported success"
    else:
        return []
    name = "WAN" if pool.wan else f"{datacenter} (LAN)"
    told = [f"{node}: {text}" for node, text in sorted(pool.messages.items())]
    return [f"{name} error: {counted}", *told]
