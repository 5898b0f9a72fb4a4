"""A write command contains who requested it and why."""

import pytest

from registry.state.base import Command, WriteOrigin
from registry.testing.api_server import make_facade, serving
from registry.testing.consensus import InstantBackend
from registry.testing.plain_http import plain_client


class RecordingBackend(InstantBackend):
    def __init__(self) -> None:
        super().__init__()
        self.origins: list[WriteOrigin | None] = []

    async def write(self, command: Command, token: str = "") -> object:
        self.origins.append(command.origin)
        return await super().write(command)


TXN = [{"KV": {"Verb": "set", "Key": "a", "Value": "MQ=="}}]


async def writes(query: str) -> list[WriteOrigin | None]:
    backend = RecordingBackend()
    facade = make_facade(backend=backend)
    async with (
        serving(facade) as server,
        plain_client(f"http://127.0.0.1:{server.port}") as client,
    ):
        answers = [
            await client.put(f"/v1/kv/a{query}", content=b"1"),
            await client.put(f"/v1/txn{query}", json=TXN),
            await client.delete(f"/v1/kv/a{query}"),
        ]
    assert [answer.status_code for answer in answers] == [200, 200, 200]
    return backend.origins


@pytest.mark.parametrize(
    ("query", "reason"),
    [("", ""), ("?reason=", ""), ("?reason=new%20port", "new port")],
    ids=["none", "empty", "reason"],
)
async def test_origin(query: str, reason: str) -> None:
    assert (
        await writes(query) == [WriteOrigin("127.0.0.1", reason, via=make_facade().node_name)] * 3
    )


async def test_a_too_long_reason_is_rejected() -> None:
    async with (
        serving(make_facade()) as server,
        plain_client(f"http://127.0.0.1:{server.port}") as client,
    ):
        answer = await client.put("/v1/kv/a?reason=" + "x" * 1025, content=b"1")
        assert (answer.status_code, answer.text) == (400, "reason is longer than 1024 characters")
