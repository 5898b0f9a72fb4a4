"""Well-formed requests with content that could stop all servers. They touch no workload's data."""

import asyncio
import random
from collections.abc import Iterable
from contextlib import closing, suppress

from registry.builtins import register_state
from registry.calls.base import encode
from registry.calls.state import WRITE, WriteCall
from registry.errors import RegistryError
from registry.rpc.stream import RpcResponse, Side, Stream, StreamPhase
from registry.state.backup.restore import StageChunk, SwitchState, chained
from registry.state.base import Refused
from registry.state.machine import SCHEMA, encode_command
from registry.state.results import decode_result
from registry.storage.keys import STATE, encode_parts
from simulation.cluster.archives import archive_of, dump_of, key_row
from simulation.cluster.cluster import Cluster
from support.strangers.server_port import INTEGERS, client, extreme

register_state()

#: Without access control, any caller may change these settings of the whole cluster.
_SETTINGS = (
    "acl-",
    "authority-",
    "cluster-raise",
    "finish-upgrade",
    "freeze-",
    "operator-",
    "state-level",
    "rechecked",
)
_KINDS = [
    kind for kind in SCHEMA.commands if not str(kind.__struct_config__.tag).startswith(_SETTINGS)
]

#: Per type of command. tests/unit/state/test_extremes.py searches further, and much faster.
_VARIANTS = 20

#: These requests are valid, except for the number in the place of "#".
_REQUESTS = (
    ("kv/extreme?flags=#", ""),
    ("kv/extreme?cas=#", ""),
    ("txn", '[{"KV": {"Verb": "set", "Key": "extreme", "Flags": #}}]'),
    ("txn", '[{"KV": {"Verb": "delete-cas", "Key": "extreme", "Index": #}}]'),
    ("session/create", '{"Node": "extreme", "Checks": [], "LockDelay": #}'),
    ("session/create", '{"Node": "extreme", "Checks": [], "TTL": "#s"}'),
    ("coordinate/update", '{"Node": "extreme", "Coord": {"Vec": [#, 0, 0, 0, 0, 0, 0, 0]}}'),
    ("catalog/register", '{"Node": "extreme", "Address": "#"}'),
    (
        "catalog/register",
        '{"Node": "extreme", "Address": "a", "Service": {"Service": "extreme", "Port": #}}',
    ),
)
_NUMBERS = (*INTEGERS, 2**64, "1e308", "1e999")

_WRONG_ROWS = (
    *(
        {STATE + encode_parts(table, "wrong"): value}
        for table in ("kv", "kv-expiry", "sessions", "catalog.nodes", "feature-level", "unknown")
        for value in (b"", b"\xc1", b"\x91\x01")
    ),
    key_row("wrong", index=-1),
    key_row("wrong", index=1 << 60),
)


async def _write(cluster: Cluster, commands: Iterable[bytes]) -> list[bytes | None]:
    """Send commands to a server port, one by one. Returns the results so far; None is an error."""
    stream = Stream(Side.DIALLER, client())
    results: list[bytes | None] = []

    async def exchange() -> bytes | None:
        writer.write(stream.data_to_send())
        frames = []
        while stream.phase is StreamPhase.OPENING or stream.requests_open:
            if not (data := await reader.read(1 << 16)):
                raise ConnectionResetError
            frames += stream.receive(data)
        return next((each.body for each in frames if isinstance(each, RpcResponse)), None)

    with suppress(OSError, RegistryError):
        async with asyncio.timeout(3):
            server = cluster.rng.choice(cluster.servers)
            reader, writer = await asyncio.open_connection(server.ip, 8300)
            with closing(writer):
                await exchange()
                for command in commands:
                    stream.request(WRITE, encode(WriteCall(0, command)))
                    results.append(await exchange())
    return results


async def extreme_commands(cluster: Cluster) -> None:
    commands = (
        extreme(random.Random(cluster.rng.randrange(_VARIANTS)), kind, is_small=True)
        for kind in cluster.rng.sample(_KINDS, 6)
    )
    for result in await _write(cluster, commands):
        cluster.note("extreme command rejected" if result is None else "extreme command answered")


async def extreme_requests(cluster: Cluster) -> None:
    for request in cluster.rng.sample(_REQUESTS, 3):
        number = str(cluster.rng.choice(_NUMBERS))
        path, body = (each.replace("#", number) for each in request)
        reply = await cluster.http(cluster.any_agent(), "PUT", f"/v1/{path}", body, limit_s=1)
        cluster.note(f"extreme request {reply.status}")


async def wrong_rows(cluster: Cluster) -> None:
    """Restore a backup with right checksums. The agent must refuse it, and so must the leader."""
    rows = cluster.rng.choice(_WRONG_ROWS)
    reply = await cluster.http(cluster.victim(), "PUT", "/v1/snapshot", archive_of(rows), limit_s=3)
    if reply.status == 200:
        cluster.fail("wrong rows", f"an agent has restored {rows}")
    elif reply.status == 400:
        cluster.note("wrong rows refused by an agent")
    dump = dump_of(rows)
    commands = StageChunk(number=0, data=dump), SwitchState(digest=chained(b"", dump))
    match await _write(cluster, map(encode_command, commands)):
        case [_, bytes(result)]:
            if not isinstance(decode_result(SwitchState, result), Refused):
                cluster.fail("wrong rows", f"the leader has restored {rows}")
            cluster.note("wrong rows refused by the leader")
