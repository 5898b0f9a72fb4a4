"""Decodes DNS questions, encodes replies, and truncates them to the size that the client accepts.

dnspython decodes the packets. This module encodes the records itself: truncation needs the size of
each record, and dnspython groups records into sets, which loses their order.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass

import dns.flags
import dns.message
from dns.edns import ECSOption
from dns.opcode import Opcode
from dns.rcode import Rcode
from dns.rdataclass import RdataClass
from dns.rdatatype import RdataType

from registry.features.dns.names import zone_of
from registry.features.dns.records import SRV_TARGET_AT, NameLabels, Record, distinct, name_size
from registry.features.dns.resolver import RECORDS_MAX, Question, Reply
from registry.features.dns.rules import Rules
from registry.values import limits

HEADER_BYTES = 12

#: A question has a name, perhaps an OPT record, and little else. These limits keep decoding short
#: even if the packet is full of compression pointers.
QUESTION_BYTES_MAX = limits.DNS_QUERY.maximum
QUESTION_ADDITIONAL_MAX = 4

#: Largest UDP response if the client does not announce a size (RFC 1035, 4.2.1).
UDP_BYTES = 512

#: Largest message over TCP.
MESSAGE_BYTES_MAX = 0xFFFF

#: Largest UDP response, even if the client announces more. The source address of a question may be
#: forged, and large responses would flood the victim. RFC 6891 recommends the same maximum.
DATAGRAM_BYTES_MAX = 4096


#: Most SRV records in an answer that the message size does not limit.
SRV_RECORDS_MAX = 1024

#: Size of the shortest record: a pointer for its name, and an IPv4 address.
RECORD_BYTES_MIN = 16

_HEADER = struct.Struct("!HHHHHH")
_RECORD = struct.Struct("!HHIH")

#: The two top bits mark a compression pointer. The other 14 bits hold offsets below this maximum.
_POINTER, _POINTER_MAX = 0xC000, 0x4000

_QUERY_FLAGS = dns.flags.RD | dns.flags.CD


class Unanswerable(Exception):
    """The packet gets no response: it is not a DNS message, or it is itself a response."""


class Malformed(Exception):
    """The packet only gets an error code. `answer` is the complete response."""

    def __init__(self, packet: bytes, rcode: Rcode) -> None:
        # Only a header, because the rest of the packet could not be decoded.
        number, flags = struct.unpack_from("!HH", packet)
        flags = dns.flags.QR | (flags & (0x7800 | dns.flags.RD)) | rcode
        self.answer = _HEADER.pack(number, flags, 0, 0, 0, 0)


@dataclass(frozen=True, slots=True)
class DnsRequest:
    """One decoded question and how the client sent it."""

    message: dns.message.Message
    question: Question
    rdclass: int
    over_tcp: bool
    #: Largest response that the client accepts.
    bytes_max: int


def read_question(packet: bytes, client: str, *, over_tcp: bool) -> DnsRequest:
    """Decode a packet. Raise `Unanswerable`, or `Malformed` with the response to send."""
    if len(packet) < HEADER_BYTES or packet[2] & 0x80:
        raise Unanswerable
    if packet[2] >> 3 & 0x0F != Opcode.QUERY:
        raise Malformed(packet, Rcode.NOTIMP)
    if not _is_question(packet):
        raise Malformed(packet, Rcode.FORMERR)
    try:
        message = dns.message.from_wire(packet, keyring=False, ignore_trailing=True)
    except Exception as error:
        # Every decoding error is caused by the client's packet.
        raise Malformed(packet, Rcode.FORMERR) from error
    entry = message.question[0]
    subnet = _subnet(message)
    network = subnet.address if subnet is not None else ""
    question = Question(entry.name, entry.rdtype, client, network, message.edns >= 0)
    announced = message.payload if message.edns >= 0 else 0
    limit = MESSAGE_BYTES_MAX if over_tcp else min(max(UDP_BYTES, announced), DATAGRAM_BYTES_MAX)
    return DnsRequest(message, question, entry.rdclass, over_tcp, limit)


def _is_question(packet: bytes) -> bool:
    _, _, questions, answers, authority, additional = _HEADER.unpack_from(packet)
    # An IXFR question has a record in its authority section.
    is_short = answers == 0 and authority <= 1 and additional <= QUESTION_ADDITIONAL_MAX
    return questions == 1 and is_short and len(packet) <= QUESTION_BYTES_MAX


def _subnet(message: dns.message.Message) -> ECSOption | None:
    found = (each for each in message.options if isinstance(each, ECSOption))
    return next(found, None) if message.edns >= 0 else None


def encode_error(request: DnsRequest, rcode: Rcode, rules: Rules) -> bytes:
    """Return a response that has an error code and no records."""
    ours = zone_of(request.question.name, rules.domains) is not None
    return _Response(request, Reply(rcode=rcode), rules).encode(ours=ours)


def encode_reply(request: DnsRequest, reply: Reply, rules: Rules) -> bytes:
    """Encode a reply about one of our names, truncated to the size that the client accepts.

    Additional TXT records are dropped first, then answers from the end together with their
    additional records. If the first answer is still too long, its additional records are dropped.
    """
    response = _Response(request, reply, rules)
    limit, is_small = request.bytes_max, request.bytes_max == UDP_BYTES
    compress = rules.compress and not is_small  # 512 bytes count without compression
    if response.plain_size() > limit and response.count_fitting(compress) < len(response.answers):
        response.omits_txt = True
        response.keep(max(1, response.count_fitting(compress)))
    while True:
        packet = response.encode()
        size = response.plain_size() if is_small else len(packet)
        if size <= limit or not (response.answers or response.extra):
            return packet
        if len(response.answers) > 1:
            # The estimate was too low. Names can only be compressed if an earlier copy is in the
            # first 16 KiB of the packet.
            response.keep(max(1, len(response.answers) * limit // size))
        elif response.extra:
            del response.extra[len(response.extra) * limit // size :]
        else:
            response.answers = []


def records_max(request: DnsRequest, rules: Rules) -> int:
    """Return how many instances an answer may have. The message size may allow fewer."""
    if request.bytes_max == UDP_BYTES:
        return rules.udp_answer_limit
    most = SRV_RECORDS_MAX if request.question.rdtype == RdataType.SRV else RECORDS_MAX
    return min(most, request.bytes_max // RECORD_BYTES_MIN)


class _Response:
    """The part of a reply that is sent: its first `answers`, and the additional records `extra`."""

    def __init__(self, request: DnsRequest, reply: Reply, rules: Rules) -> None:
        self._request, self._reply, self._rules = request, reply, rules
        self._option = _opt_record(request, reply)
        self.omits_txt = False
        self.keep(records_max(request, rules) if reply.are_instances else RECORDS_MAX)

    def keep(self, count: int) -> None:
        self.answers = self._reply.answers[:count]
        about = [record for each in self.answers for record in each.additional]
        self.extra = distinct(self._wanted(about + self._reply.additional))

    def _wanted(self, additional: Iterable[Record]) -> Iterable[Record]:
        if not self.omits_txt:
            return additional
        return [each for each in additional if each.rdtype != RdataType.TXT]

    def _records(self) -> list[Record]:
        return [each.record for each in self.answers] + self._reply.authority + self.extra

    def count_fitting(self, compress: bool) -> int:
        """Return how many answers, from the first, fit together with their additional records.

        The additional section follows all answers, so its size is measured in a separate packet
        that shares the compressed names.
        """
        names: dict[NameLabels, int] | None = {} if compress else None
        packet, besides = _Packet(self._request, names), _Packet(self._request, names)
        limit = self._request.bytes_max - len(self._option) + len(besides.out)
        besides.add(*self._reply.authority, *self._wanted(self._reply.additional))
        seen: set[Record] = set()
        for count, answer in enumerate(self.answers):
            packet.add(answer.record)
            besides.add(*(each for each in self._wanted(answer.additional) if each not in seen))
            seen.update(answer.additional)
            if len(packet.out) + len(besides.out) > limit:
                return count
        return len(self.answers)

    def plain_size(self) -> int:
        """Return the size without compression."""
        question = HEADER_BYTES + name_size(self._request.question.name.labels) + 4
        sizes = (name_size(each.owner) + _RECORD.size + len(each.data) for each in self._records())
        return question + sum(sizes) + len(self._option)

    def encode(self, *, ours: bool = True) -> bytes:
        asked, reply, rules = self._request.message, self._reply, self._rules
        packet = _Packet(self._request, {} if rules.compress else None)
        packet.add(*self._records())
        flags = dns.flags.QR | (asked.flags & _QUERY_FLAGS) | (reply.rcode & 0x0F)
        flags |= dns.flags.AA if ours else 0
        flags |= dns.flags.RA if rules.recursors else 0
        # TC makes the client retry over TCP. It needs only a few instances of a service, and a
        # retry would cost more than it gains. So for instances `enable_truncate` decides.
        if len(self.answers) < len(reply.answers) and (rules.truncate or not reply.are_instances):
            flags |= dns.flags.TC
        counts = (1, len(self.answers), len(reply.authority), len(self.extra) + bool(self._option))
        _HEADER.pack_into(packet.out, 0, asked.id, flags, *counts)
        return bytes(packet.out) + self._option


def _opt_record(request: DnsRequest, reply: Reply) -> bytes:
    """Return the OPT record, or b"" if the client sent none.

    It repeats the client's size and subnet. The scope of the subnet says which other clients may
    get the same answer (RFC 7871, 7.2.1).
    """
    message = request.message
    if message.edns < 0:
        return b""
    data = b""
    if (subnet := _subnet(message)) is not None:
        scope = subnet.srclen if reply.depends_on_subnet else 0
        value = ECSOption(subnet.address, subnet.srclen, scope).to_wire() or b""
        data = struct.pack("!HH", subnet.otype, len(value)) + value
    extended = reply.rcode >> 4 << 24
    return b"\0" + _RECORD.pack(RdataType.OPT, message.payload, extended, len(data)) + data


class _Packet:
    """A packet under construction, with room for its header."""

    def __init__(self, request: DnsRequest, names: dict[NameLabels, int] | None) -> None:
        """`names` maps names to their offsets for compression; None disables compression."""
        self.out = bytearray(HEADER_BYTES)
        self._names = names
        self._write_name(request.question.name.labels)
        self.out += struct.pack("!HH", request.question.rdtype, request.rdclass)

    def add(self, *records: Record) -> None:
        for record in records:
            self._write_name(record.owner)
            data = record.data
            self.out += _RECORD.pack(record.rdtype, RdataClass.IN, record.ttl, len(data))
            if record.target:
                # Compress later names that end like this one: address records of the target follow.
                self._remember(record.target, len(self.out) + SRV_TARGET_AT)
            self.out += data

    def _remember(self, labels: NameLabels, place: int) -> None:
        """Record the offset of an uncompressed name, so that later names can point to it."""
        names = self._names
        if names is None:
            return
        for at, label in enumerate(labels[:-1]):
            end = labels[at:]
            if end in names or place >= _POINTER_MAX:
                return
            names[end] = place
            place += 1 + len(label)

    def _write_name(self, labels: NameLabels) -> None:
        """Write a name. Replace its end by a pointer if it was written before (RFC 1035, 4.1.4)."""
        out, names = self.out, self._names
        for at, label in enumerate(labels):
            if names is not None and label:
                end = labels[at:]
                if (place := names.get(end)) is not None:
                    out += (_POINTER | place).to_bytes(2)
                    return
                if len(out) < _POINTER_MAX:
                    names[end] = len(out)
            out.append(len(label))
            out += label
