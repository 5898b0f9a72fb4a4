"""Forwards names outside our domains to each of the `recursors` until one gives a final answer."""

from __future__ import annotations

import asyncio
import logging
import random
import socket
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from importlib import import_module
from types import ModuleType
from typing import Any

import dns.asyncbackend
import dns.exception
import dns.flags
import dns.message
from dns.message import Message, QueryMessage
from dns.name import Name
from dns.rcode import Rcode
from dns.rdatatype import RdataType
from dns.rrset import RRset

from registry.features.dns.records import AnswerRecord, Record, make_record, name_bytes
from registry.features.dns.resolver import Reply
from registry.features.dns.rules import Rules
from registry.runtime.shares import outgoing_slots

logger = logging.getLogger("registry.agent.dns")

#: With these response codes, the remaining recursors are not tried.
_FINAL = (Rcode.NOERROR, Rcode.NXDOMAIN)

_ALIAS_TYPES = (RdataType.CNAME, RdataType.A, RdataType.AAAA)

#: EDNS size of our own questions, so that a response can hold several addresses.
_PAYLOAD = 1232

_backend = partial(dns.asyncbackend.get_backend, "asyncio")


def load_transports() -> ModuleType:
    """Import dnspython's transports.

    This loads HTTP and QUIC libraries, so call it only if recursors are configured.
    """
    _backend()
    return import_module("dns.asyncquery")


async def _over_tcp(*arguments: Any) -> Message:
    answer: Message = await load_transports().tcp(*arguments, backend=_backend())
    return answer


async def _over_udp(*arguments: Any, **options: bool) -> Message:
    answer: Message = await load_transports().udp(
        *arguments, ignore_unexpected=True, ignore_errors=True, backend=_backend(), **options
    )
    return answer


async def _over_either(*arguments: Any) -> Message:
    try:
        return await _over_udp(*arguments, raise_on_truncation=True)
    except dns.message.Truncated:
        return await _over_tcp(*arguments)


def decode(packet: bytes) -> Message | None:
    """Return a client's message, or None if it is malformed."""
    try:
        return dns.message.from_wire(packet, keyring=False, ignore_trailing=True)
    except Exception:  # every decoding error is caused by the client's packet
        return None


async def forward(request: Message, rules: Rules, *, over_tcp: bool) -> Message | None:
    """Forward a client's question. Return the response, or None if no recursor answers."""
    query = QueryMessage()  # has a random id of its own: the client's id may be guessed
    query.flags = request.flags
    query.question = request.question
    if request.edns >= 0:
        query.use_edns(
            request.edns, request.ednsflags, request.payload, options=list(request.options)
        )
    answer = await _first_answer(query, rules, _over_tcp if over_tcp else _over_udp)
    if answer is not None:
        answer.id = request.id
    return answer


async def resolve_alias(name: Name, rdtype: int, rules: Rules) -> Reply:
    """Ask the recursors for a name's addresses and aliases. The reply is empty if none answers."""
    wanted = RdataType.make(rdtype)
    query = dns.message.make_query(name, wanted, use_edns=0, payload=_PAYLOAD)
    answer = await _first_answer(query, rules, _over_either)
    if answer is None:
        return Reply()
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
    query: QueryMessage, rules: Rules, ask: Callable[..., Awaitable[Message]]
) -> Message | None:
    recursors = list(rules.recursors)
    if rules.shuffles_recursors:
        random.shuffle(recursors)
    for recursor in recursors:
        try:
            async with AsyncExitStack() as held:
                async with asyncio.timeout(rules.recursor_timeout_s):
                    await held.enter_async_context(outgoing_slots("recursors"))
                    host, port = await _address(recursor)
                answer = await ask(query, host, rules.recursor_timeout_s, port)
        except (dns.exception.DNSException, OSError, EOFError, ValueError) as error:
            reason = " ".join(str(error).split()) or type(error).__name__
            logger.debug('recursor failed: recursor=%s error="%s"', recursor, reason)
            continue
        if answer.rcode() in _FINAL:
            return answer
    return None


async def _address(recursor: str) -> tuple[str, int]:
    """Return the address of a recursor, which may be configured by host name. Raise `OSError`."""
    host, _, port = recursor.rpartition(":")
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_DGRAM)
    address = found[0][4]
    return str(address[0]), int(address[1])
