"""A caller without a token cannot make any operation multiply two parts of its request.

The operations and their fields come from the OpenAPI document, and a valid request for each from
`support.leaks.operations`. Each field is enlarged alone, as far as the operation accepts it. Then
two are enlarged at once, which must cost about the sum of both.
"""

import logging
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from itertools import combinations
from pathlib import Path
from random import Random
from typing import Any

import pytest

from support.access.guarded import GuardedThread, guarded_thread
from support.inputs.enlarged_requests import Field, Place, Request, fields_of
from support.leaks.canaries import QUERY, Site, fill, new_site, plant
from support.leaks.cluster import new_key, plugins_with_routes, write_keys
from support.leaks.operations import NO_ROW, ROWS, AccessRow
from support.timing.work import Work, WorkMeter, work_meter

TEMPLATE = {**QUERY, "Template": {"Type": "name_prefix_match"}}
CATCH_ALL = {
    "Template": {"Type": "name_prefix_match", "Regexp": "(a*)" * 50},
    "Service": {"Service": "a", "Tags": ["${name.full}" * 500]},
}
WRITE_TREE = {"Resource": "key", "Access": "write-tree"}

#: Requests for the operations that have no row, and those that get further than their row.
PREFERRED = [
    AccessRow("POST /v1/acl/login", "", {"AuthMethod": "<method>", "BearerToken": "a"}),
    AccessRow("POST /v1/acl/logout", ""),
    AccessRow("GET /v1/acl/token/self", ""),
    AccessRow("POST /v1/acl/explain", "", {"Requests": [WRITE_TREE]}),
    AccessRow("POST /v1/internal/acl/authorize", "", [{"Resource": "key", "Access": "read"}]),
    AccessRow("POST /v1/query", "", TEMPLATE),
    AccessRow("PUT /v1/query/<query_id>", "", TEMPLATE),
    AccessRow("GET /v1/query/a/execute", ""),
    AccessRow("GET /v1/query/a/explain", ""),
    AccessRow("GET /v1/stream?topic=prefix:a&index=1", ""),
]

#: An operation with more fields has them in this many groups, and two groups are enlarged at once.
GROUPS_MAX = 12

#: Room for the agent's other tasks, the buffers of a connection, and one match within its limit.
SPARE = Work(calls=15_000, peak_bytes=1 << 20, match_steps=20_000_000)
#: The most that a byte of a request may cost. A denied request must not get as far as a parser.
PER_BYTE = Work(calls=30, peak_bytes=300, pattern_characters=1)
DENIED_PER_BYTE = Work(calls=3, peak_bytes=30)

Send = Callable[[dict[Place, Any]], tuple[int, int, Work]]


@pytest.fixture
def discarded_log(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """pytest collects the log in buffers, whose growth would count as the memory of a request."""
    with closing(logging.FileHandler(os.devnull, encoding="utf-8", errors="replace")) as handler:
        monkeypatch.setattr(logging.getLogger("registry.http"), "handlers", [handler])
        monkeypatch.setattr(logging.getLogger("registry.http"), "propagate", False)
        yield


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("discarded_log")
def test_no_operation_multiplies_two_fields_of_a_request(tmp_path: Path) -> None:
    keys: dict[str, Any] = {"ui": True, "kv_versions": {"prefixes": [""]}}
    keys |= {"secrets": {"key_file": write_keys(tmp_path / "keys", new_key())}}
    keys |= {"plugins": plugins_with_routes()}
    with (
        work_meter(in_this_thread=False) as meter,
        guarded_thread(tmp_path, "server", "-server", "-bootstrap", **keys) as agent,
    ):
        site = plant(new_site(Random(1), "s-"), [agent]) | {"agent": agent.name, "index": "1"}
        agent.ok("POST /v1/query", body=CATCH_ALL)
        found = [
            f"{request.method} {request.template}: {fault}"
            for request, fields in requests_of(agent, site)
            for fault in faults(sender(agent, meter, request), fields)
        ]
    assert not found, "\n".join(found)


def requests_of(agent: GuardedThread, site: Site) -> Iterator[tuple[Request, list[Field]]]:
    """Yield a valid request for each operation, and its fields."""
    document = agent.ok("GET /v1/openapi.json")
    assert len(document["paths"]) > 150
    rows = [(fill(row.line, site), fill(row.body, site)) for row in (*PREFERRED, *ROWS)]
    for template, operations in document["paths"].items():
        for method, operation in operations.items():
            own = (Request.of(template, *row) for row in rows if row[0].startswith(method.upper()))
            request = next(filter(None, own), None)
            assert request, NO_ROW.format(f"{method.upper()} {template}")
            yield request, fields_of(document, operation, request)


def sender(agent: GuardedThread, meter: WorkMeter, request: Request) -> Send:
    """Return a function that sends the request with other values: status, size and work."""

    def send(values: dict[Place, Any]) -> tuple[int, int, Work]:
        line, body = request.with_values(values).encoded()
        with meter.measure() as work:
            status = agent.send(line, "", body).status
        return status, len(line) + len(body), work

    send({("query", "filter"): "a == b"})  # the first request loads modules and parsers
    return send


def faults(send: Send, fields: list[Field]) -> Iterator[str]:
    usual, _, _ = send({})
    accepted: list[tuple[Place, Any, Work]] = []
    for place, values in fields:
        if place[0] == "path":
            # Nothing counts the steps of Python's `re`, but backtracking here outlasts the client.
            send({place: "a-" * 30_000})
        for value in values:
            status, size, work = send({place: value})
            per_byte = DENIED_PER_BYTE if status == 403 else PER_BYTE
            if exceeds(work, size, [per_byte]):
                yield f"{place} of {size} bytes: {status}, {work}"
            if status == usual:
                accepted.append((place, value, work))
                break
    groups = [accepted[at::GROUPS_MAX] for at in range(min(len(accepted), GROUPS_MAX))]
    for first, second in combinations(groups, 2):
        places, values, alone = zip(*first, *second, strict=True)
        status, _, work = send(dict(zip(places, values, strict=True)))
        if exceeds(work, 2, alone):
            yield f"{places} at once: {status}, {work}"


def exceeds(work: Work, factor: int, parts: Sequence[Work]) -> bool:
    """Whether any measure of `work` is above `factor` times the sum of `parts`, plus `SPARE`."""
    return any(
        getattr(work, name) > getattr(SPARE, name) + factor * sum(getattr(it, name) for it in parts)
        for name in ("calls", "peak_bytes", "pattern_characters", "match_steps")
    )
