"""`/v1/internal/ui/leader` names the cause of an outage. A browser test has a real lost quorum."""

from typing import Any

import pytest

from registry.calls.cluster import FactsCall, ServerFacts
from registry.errors import NoLeader
from registry.raft.shell.reports import LogStatus
from registry.testing.consensus import InstantBackend
from registry.testing.plain_http import plain_client


@pytest.mark.parametrize(
    ("log", "cause", "engine"),
    [
        (LogStatus(), "quorum", ""),
        (LogStatus("etcd", available=False), "engine", "etcd"),
        (LogStatus("etcd", available=False, waiting=True), "takeover", "etcd"),
        (LogStatus("etcd", available=False, serving=False), "refusal", "etcd"),
        (None, "no-server", ""),
    ],
)
async def test_the_cause_is_named(
    serve: Any, log: LogStatus | None, cause: str, engine: str
) -> None:
    def facts(call: FactsCall) -> ServerFacts:
        if log is None:
            raise NoLeader
        return ServerFacts("", ["10.0.0.1:8300"], 1, [], log)

    backend = InstantBackend()
    backend.answers[FactsCall] = facts
    server = await serve(backend=backend)
    async with plain_client(f"http://127.0.0.1:{server.port}") as client:
        outage = (await client.get("/v1/internal/ui/leader")).json()["Outage"]
    assert (outage["Cause"], outage["Engine"]) == (cause, engine)
