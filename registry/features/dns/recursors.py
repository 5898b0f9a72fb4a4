"""Forwards names outside our domains to each of the `recursors` until one gives a final answer.

A client's question and the response to it are relayed as bytes. Any caller can choose both, by
asking for a name in its own domain, and decoding one message can block the event loop for seconds.
"""

import asyncio
import logging
import random
import secrets
import socket
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import Any

import dns.exception
import dns.message
from dns.name import Name
from dns.rdatatype import RdataType
from dns.rrset import RRset

from registry.features.dns.messages import (
    FINAL_RCODES,
    RELAYED_BYTES_MAX,
    is_response_to,
    is_truncated,
    rcode_of,
)
from registry.features.dns.records import AnswerRecord, Record, make_record, name_bytes
from registry.features.dns.resolver import Reply
from registry.features.dns.rules import Rules
from registry.runtime.background import in_background
from registry.runtime.open_files import outgoing_slots

logger = logging.getLogger("registry.agent.dns")

_ALIAS_TYPES = (RdataType.CNAME, RdataType.A, RdataType.AAAA)

#: EDNS size of our own questions, so that a response can hold several addresses.
_PAYLOAD = 1232

#: An unanswered datagram is sent again after this time, and then after twice as long each time.
#: Many clients may be waiting for it, and one lost packet must not fail them all.
RESEND_S = 0.4

#: A recursor's address family and socket address.
_Address = tuple[socket.AddressFamily, Any]


async def _over_tcp(query: bytes, address: _Address) -> bytes:
    loop = asyncio.get_running_loop()
    with socket.socket(address[0], socket.SOCK_STREAM) as sock:
        sock.setblocking(False)
        await loop.sock_connect(sock, address[1])
        await loop.sock_sendall(sock, len(query).to_bytes(2) + query)
        response = await _receive(sock, int.from_bytes(await _receive(sock, 2)))
    if not is_response_to(query, response):
        raise ValueError("the response is for another question")
    return response


async def _receive(sock: socket.socket, size: int) -> bytes:
    """Read exactly `size` bytes. Raise `EOFError` if the connection ends first."""
    received = bytearray()
    while len(received) < size:
        if not (part := await asyncio.get_running_loop().sock_recv(sock, size - len(received))):
            raise EOFError
        received += part
    return bytes(received)


async def _over_udp(query: bytes, address: _Address) -> bytes:
    """Ask from a new port. The socket is connected, so the kernel drops other senders' packets."""
    with socket.socket(address[0], socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        sock.connect(address[1])
        wait_s = RESEND_S
        while True:
            sock.send(query)
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    return await _receive_response(sock, query)
            wait_s *= 2


async def _receive_response(sock: socket.socket, query: bytes) -> bytes:
    while True:
        # Read one byte more than the limit, so that a longer response is noticed.
        packet = await asyncio.get_running_loop().sock_recv(sock, RELAYED_BYTES_MAX + 1)
        if is_response_to(query, packet):
            return packet
        await asyncio.sleep(0)  # let other tasks run: more forged packets may be waiting


async def _over_either(query: bytes, address: _Address) -> bytes:
    response = await _over_udp(query, address)
    return await _over_tcp(query, address) if is_truncated(response) else response


async def forward(query: bytes, rules: Rules, *, over_tcp: bool) -> bytes | None:
    """Forward a client's question. Return the response, or None if no recursor answers."""
    return await _first_answer(query, rules, _over_tcp if over_tcp else _over_udp)


async def resolve_alias(name: Name, rdtype: int, rules: Rules) -> Reply:
    """Ask the recursors for a name's addresses and aliases. The reply is empty if none answers."""
    wanted = RdataType.make(rdtype)
    query = dns.message.make_query(name, wanted, use_edns=0, payload=_PAYLOAD)
    if (response := await _first_answer(query.to_wire(), rules, _over_either)) is None:
        return Reply()
    try:
        if len(response) <= _PAYLOAD:
            return _reply_of(response)
        # A response over TCP may have thousands of records.
        return await in_background(lambda _: _reply_of(response))
    except dns.exception.DNSException:
        return Reply()


def _reply_of(response: bytes) -> Reply:
    answer = dns.message.from_wire(response)
    found = [AnswerRecord(each) for each in _records(answer.answer, _ALIAS_TYPES)]
    return Reply(found, _records(answer.authority, (RdataType.SOA,)), rcode=answer.rcode())


def _records(section: list[RRset], types: tuple[RdataType, ...]) -> list[Record]:
    return [
        make_record(name_bytes(each.name.labels), each.ttl, each.rdtype, data.to_wire() or b"")
        for each in section
        for data in each
        if each.rdtype in types
    ]


async def _first_answer(
    query: bytes, rules: Rules, ask: Callable[[bytes, _Address], Awaitable[bytes]]
) -> bytes | None:
    query = secrets.token_bytes(2) + query[2:]  # a random id, which a forger cannot guess
    recursors = list(rules.recursors)
    if rules.shuffles_recursors:
        random.shuffle(recursors)
    for recursor in recursors:
        try:
            async with AsyncExitStack() as held:
                async with asyncio.timeout(rules.recursor_timeout_s):
                    await held.enter_async_context(outgoing_slots("recursors"))
                    address = await _address(recursor)
                async with asyncio.timeout(rules.recursor_timeout_s):
                    answer = await ask(query, address)
        except (OSError, EOFError, ValueError) as error:
            reason = " ".join(str(error).split()) or type(error).__name__
            logger.debug('recursor failed: recursor=%s error="%s"', recursor, reason)
            continue
        if rcode_of(answer) in FINAL_RCODES:
            return answer
    return None


async def _address(recursor: str) -> _Address:
    """Return the address of a recursor, which may be configured by host name. Raise `OSError`."""
    host, _, port = recursor.rpartition(":")
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_DGRAM)
    family, _, _, _, address = found[0]
    return family, address
