"""Numbers arrive as they are written, and a lost answer is not called a failure."""

import asyncio
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pydantic
import pytest
from registry_agent_client import OutcomeUnknown, Unavailable
from registry_agent_client.connection import Connection
from registry_agent_client.conversion import convert


@dataclass
class Prices:
    price: Decimal
    ratio: float


class Model(pydantic.BaseModel):
    price: Decimal
    ratio: float


@pytest.mark.parametrize("into", [Prices, Model])
@pytest.mark.parametrize("text", ["19.90", "0.1234567890123456789012", "20", "1E+400"])
def test_a_decimal_has_the_digits_of_the_file(into, text):
    found = convert(b'{"price": %s, "ratio": 0.50, "unused": 12e4567}' % text.encode(), into)
    assert (str(found.price), repr(found.ratio), type(found.ratio)) == (text, "0.5", float)


def test_untyped_numbers_are_plain_floats():
    assert type(convert(b'{"price": 19.90}', dict[str, Any])["price"]) is float


@pytest.mark.parametrize(
    ("method", "answer", "error"),
    [
        ("PUT", b"", OutcomeUnknown),
        ("PUT", b"HTTP/1.1 504 Timeout\r\nContent-Length: 0\r\n\r\n", OutcomeUnknown),
        ("PUT", b"HTTP/1.1 500 X\r\nContent-Length: 17\r\n\r\nNo cluster leader", Unavailable),
        ("GET", b"", Unavailable),
    ],
)
async def test_only_a_write_without_a_refusal_may_have_happened(method, answer, error):
    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(answer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        connection = Connection(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", "", 0)
        with pytest.raises(Unavailable) as raised:
            await connection.request(method, "/v1/kv/a")
        await connection.close()
    assert raised.type is error
    assert ("may have been made" in str(raised.value)) == (error is OutcomeUnknown)
