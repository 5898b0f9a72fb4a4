"""Out-of-range numbers and deeply nested data are rejected before they reach the state."""

from typing import Any

import httpx
import pytest

OVER_64_BITS = 1 << 64


def nested(depth: int) -> str:
    return '{"a":' * depth + "1" + "}" * depth


def node(**more: str) -> str:
    rest = "".join(f',"{name}":{value}' for name, value in more.items())
    return f'{{"Node":"n","Address":"1.1.1.1"{rest}}}'


def defaults(config: str) -> str:
    return f'{{"Kind":"proxy-defaults","Name":"global","Config":{config}}}'


NUMBER = "strconv.ParseUint: parsing"
JSON = "json: cannot unmarshal number"
RANGE = "a value is out of range"


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "text"),
    [
        # Observed in Consul
        ("PUT", "kv/x?flags=-1", "v", 500, NUMBER),
        ("PUT", f"kv/x?flags={OVER_64_BITS}", "v", 500, NUMBER),
        ("PUT", f"kv/x?cas={OVER_64_BITS}", "v", 500, NUMBER),
        ("DELETE", f"kv/x?cas={OVER_64_BITS}", "", 500, NUMBER),
        ("GET", f"kv/x?index={OVER_64_BITS}", "", 400, "Invalid index"),
        ("PUT", "session/create", '{"Node":"n","TTL":"9999999999h"}', 500, "Session TTL"),
        ("PUT", "txn", f'[{{"KV":{{"Verb":"set","Key":"x","Flags":{OVER_64_BITS}}}}}]', 400, JSON),
        ("PUT", "txn", '[{"KV":{"Verb":"cas","Key":"x","Index":-1}}]', 400, JSON),
        (
            "PUT",
            "catalog/register",
            node(Service=f'{{"Service":"w","Port":{OVER_64_BITS}}}'),
            400,
            JSON,
        ),
        (
            "PUT",
            "coordinate/update",
            '{"Node":"n","Coord":{"Vec":[1e999,0,0,0,0,0,0,0]}}',
            400,
            JSON,
        ),
        ("PUT", "operator/autopilot/configuration", '{"LastContactThreshold":1e300}', 400, JSON),
        # Prevented only by the limits of commands
        (
            "PUT",
            "catalog/register",
            node(Check='{"Name":"c","Definition":{"Interval":1e300}}'),
            400,
            "a value cannot be stored",
        ),
        (
            "PUT",
            "catalog/register",
            node(Check=f'{{"Name":"c","Definition":{{"TTL":{1 << 63}}}}}'),
            400,
            RANGE,
        ),
        (
            "PUT",
            "catalog/register",
            node(Service=f'{{"Service":"w","Proxy":{{"Config":{nested(101)}}}}}'),
            400,
            RANGE,
        ),
        ("PUT", "config", defaults(nested(101)), 400, RANGE),
        ("PUT", "config", defaults(nested(967)), 400, ""),
    ],
)
async def test_out_of_range_values_are_rejected(
    client: httpx.AsyncClient, method: str, path: str, body: str, status: int, text: str
) -> None:
    answer = await client.request(method, f"/v1/{path}", content=body)
    assert answer.status_code == status, answer.text
    assert text in answer.text


FAR_AWAY = f'{{"Node":"n","Coord":{{"Vec":{[1e308] * 8}}}}}'

#: The largest accepted values, and the endpoints that show them.
ACCEPTED: list[tuple[str, str, str]] = [
    (f"kv/x?flags={OVER_64_BITS - 1}", "v", "kv/x"),
    ("session/create", '{"Node":"n","Checks":[],"LockDelay":1e300}', "session/list"),
    ("catalog/register", node(Service='{"Service":"w","Port":-1}'), "health/service/w"),
    ("coordinate/update", f'{{"Node":"n","Coord":{{"Vec":{[1e308] * 8}}}}}', "coordinate/nodes"),
    (
        "coordinate/update",
        f'{{"Node":"n","Coord":{{"Vec":{[1e308] * 8}}}}}',
        "catalog/nodes?near=n",
    ),
    ("config", defaults(nested(99)), "config/proxy-defaults/global"),
]


@pytest.mark.parametrize(("path", "body", "shown"), ACCEPTED, ids=[shown for *_, shown in ACCEPTED])
async def test_the_largest_accepted_values_can_be_read(
    client: httpx.AsyncClient, path: str, body: str, shown: str
) -> None:
    await client.put("/v1/catalog/register", content=node())
    answer = await client.put(f"/v1/{path}", content=body)
    assert answer.status_code == 200, answer.text
    read: Any = (await client.get(f"/v1/{shown}")).raise_for_status().json()
    assert read
