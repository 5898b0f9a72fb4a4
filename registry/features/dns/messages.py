"""Decodes DNS questions, encodes replies, and truncates them to the size that the client accepts.

Both directions work on bytes. dnspython's messages would cost ten times as much as all the rest of
an answer, and they group records into sets, which loses their order.
"""

import ipaddress
import struct
from collections.abc import Sequence
from typing import override

import dns.flags
import dns.name
import msgspec
from dns.opcode import QUERY
from dns.rcode import Rcode
from dns.rdatatype import CNAME, OPT, SRV, TXT

from registry.features.dns.names import zone_of
from registry.features.dns.records import (
    ASKED,
    NAME_BYTES_MAX,
    RECORD_FIELDS,
    AnswerRecord,
    Record,
    WireName,
)
from registry.features.dns.resolver import RECORDS_MAX, Question, Reply
from registry.features.dns.rules import Rules
from registry.values.sizes import limits

HEADER_BYTES = 12

#: The maximum size of a query, and its maximum number of additional records. Real queries are far
#: smaller; the limits bound the time spent on decoding.
QUESTION_BYTES_MAX = limits.DNS_QUERY.maximum
QUESTION_ADDITIONAL_MAX = 4

#: Largest UDP response if the client does not announce a size (RFC 1035, 4.2.1).
UDP_BYTES = 512

#: Largest message over TCP.
MESSAGE_BYTES_MAX = 0xFFFF

#: Largest UDP response, even if the client announces more. The source address of a question may be
#: forged, and large responses would flood the victim. HAProxy commonly announces this size.
DATAGRAM_BYTES_MAX = 8192

#: Largest UDP response that is accepted from a recursor and relayed, as RFC 6891 recommends.
RELAYED_BYTES_MAX = 4096

#: The most SRV records in an answer, even if the message has room for more.
SRV_RECORDS_MAX = 1024

#: Size of the shortest record: a pointer for its name, and an IPv4 address.
RECORD_BYTES_MIN = 16

#: With these response codes, the remaining recursors are not tried.
FINAL_RCODES = (Rcode.NOERROR, Rcode.NXDOMAIN)

_HEADER = struct.Struct("!HHHHHH")
_PAIR = struct.Struct("!HH")
_SUBNET = struct.Struct("!HBB")

_LABEL_BYTES_MAX = 63

#: Length of an address by its family in the subnet option (RFC 7871, section 6).
_ADDRESS_BYTES = {1: 4, 2: 16}

#: The two top bits mark a compression pointer. The other 14 bits hold offsets below this maximum.
_POINTER, _POINTER_MAX = 0xC000, 0x4000

_QUESTION_POINTER = (_POINTER | HEADER_BYTES).to_bytes(2)

#: An extended DNS error with the code "other" and a text (RFC 8914). The RFC allows it in
#: successful responses too.
_FAILING_OPEN = b"\0\0failing open"

#: The EDNS options for the client's subnet (RFC 7871) and for an extended error (RFC 8914).
ECS, EDE = 8, 15

# Plain integers are faster: each operator of `dns.flags.Flag` is a Python call.
_QR, _AA, _TC, _RD, _RA, _CD = (
    int(dns.flags.Flag[name]) for name in ("QR", "AA", "TC", "RD", "RA", "CD")
)


class Unanswerable(Exception):
    """The packet gets no response: it is not a DNS message, or it is itself a response."""


class Malformed(Exception):
    """The query is invalid or unsupported. `answer` is the encoded error response to send."""

    def __init__(self, packet: bytes, rcode: Rcode) -> None:
        # Only a header, because the rest of the packet could not be decoded.
        number, flags = _PAIR.unpack_from(packet)
        flags = _QR | (flags & (0x7800 | _RD)) | rcode
        self.answer = _HEADER.pack(number, flags, 0, 0, 0, 0)


class Subnet(msgspec.Struct, frozen=True, gc=False):
    """The client subnet that a resolver reports (RFC 7871). `prefix` has the leading bytes."""

    family: int
    bits: int
    prefix: bytes

    @override
    def __str__(self) -> str:
        return str(ipaddress.ip_address(self.prefix.ljust(_ADDRESS_BYTES[self.family], b"\0")))


class Edns(msgspec.Struct, frozen=True, gc=False):
    """The OPT record of a question. `payload` is the size of response that the client announces."""

    version: int
    payload: int
    subnet: Subnet | None
    #: The flags and the encoded options, which are passed on to recursors.
    flags: int
    options: bytes


class DnsRequest(msgspec.Struct, frozen=True, gc=False):
    """One decoded question and how the client sent it."""

    packet: bytes
    client: tuple[str, int]
    over_tcp: bool
    name: WireName
    rdtype: int
    rdclass: int
    edns: Edns | None
    #: Largest response that the client accepts.
    bytes_max: int

    @property
    def domain_name(self) -> dns.name.Name:
        return dns.name.from_wire(self.name, 0)[0]

    @property
    def question_section(self) -> bytes:
        return self.packet[HEADER_BYTES : HEADER_BYTES + len(self.name) + _PAIR.size]

    def question(self, rules: Rules) -> Question:
        """Return the question for the resolver."""
        subnet = str(self.edns.subnet or "") if self.edns else ""
        name = self.domain_name
        most = records_max(self, rules)
        return Question(name, self.rdtype, self.client[0], subnet, most)


def read_question(packet: bytes, client: tuple[str, int], *, over_tcp: bool) -> DnsRequest:
    """Decode a packet. Raise `Unanswerable`, or `Malformed` with the response to send."""
    if len(packet) < HEADER_BYTES or packet[2] & 0x80:
        raise Unanswerable
    _, flags, questions, answers, authority, additional = _HEADER.unpack_from(packet)
    if flags >> 11 != QUERY:
        raise Malformed(packet, Rcode.NOTIMP)
    # An IXFR question has a record in its authority section.
    is_short = answers == 0 and authority <= 1 and additional <= QUESTION_ADDITIONAL_MAX
    if questions != 1 or not is_short or len(packet) > QUESTION_BYTES_MAX:
        raise Malformed(packet, Rcode.FORMERR)
    try:
        end = _name_end(packet, HEADER_BYTES, may_point=False)
        rdtype, rdclass = _PAIR.unpack_from(packet, end)
        edns = _read_edns(packet, end + _PAIR.size, authority, additional)
    except (ValueError, LookupError, struct.error) as error:
        raise Malformed(packet, Rcode.FORMERR) from error
    limit = MESSAGE_BYTES_MAX if over_tcp else UDP_BYTES
    if edns and edns.payload > limit:
        limit = min(edns.payload, DATAGRAM_BYTES_MAX)
    name = packet[HEADER_BYTES:end]
    return DnsRequest(packet, client, over_tcp, name, rdtype, rdclass, edns, limit)


def _name_end(packet: bytes, start: int, *, may_point: bool) -> int:
    """Return the offset after a name. A compression pointer ends it, and is not followed."""
    at = start
    while 0 < (size := packet[at]) <= _LABEL_BYTES_MAX:
        at += 1 + size
    if may_point and size >= _POINTER >> 8:
        return at + 2
    if size or at - start >= NAME_BYTES_MAX:
        raise ValueError("invalid name")
    return at + 1


def _read_edns(packet: bytes, at: int, authority: int, additional: int) -> Edns | None:
    """Return the OPT record among the records that start at an offset. Others are skipped."""
    edns = None
    for number in range(authority + additional):
        fields = _name_end(packet, at, may_point=True)
        rdtype, payload, flags, size = RECORD_FIELDS.unpack_from(packet, fields)
        is_root = fields == at + 1
        start = fields + RECORD_FIELDS.size
        if (at := start + size) > len(packet):
            raise ValueError("incomplete record")
        if rdtype == OPT:
            if edns or number < authority or not is_root:  # RFC 6891, 6.1.1
                raise ValueError("misplaced OPT record")
            options = packet[start:at]
            edns = Edns(flags >> 16 & 0xFF, payload, _read_subnet(options), flags & 0xFFFF, options)
    return edns


def _read_subnet(options: bytes) -> Subnet | None:
    """Return the first subnet option. Others, such as cookies, are ignored (RFC 6891, 6.1.2)."""
    subnet = None
    at = 0
    while at < len(options):
        code, size = _PAIR.unpack_from(options, at)
        start = at + _PAIR.size
        if (at := start + size) > len(options):
            raise ValueError("incomplete option")
        if code == ECS and subnet is None:
            family, bits, _ = _SUBNET.unpack_from(options[start:at])
            prefix = options[start + _SUBNET.size : at]
            if not len(prefix) == (bits + 7) // 8 <= _ADDRESS_BYTES[family]:
                raise ValueError("invalid subnet")
            spare = -bits % 8
            masked = int.from_bytes(prefix) >> spare << spare
            subnet = Subnet(family, bits, masked.to_bytes(len(prefix)))
    return subnet


def encode_error(request: DnsRequest, rcode: Rcode, rules: Rules) -> bytes:
    """Return a response that has an error code and no records."""
    ours = zone_of(request.domain_name, rules.domains) is not None
    return _Response(request, Reply(rcode=rcode), rules).encode(_AA if ours else 0)


def encode_reply(request: DnsRequest, reply: Reply, rules: Rules) -> bytes:
    """Encode a reply about one of our names, truncated to the size that the client accepts.

    Additional TXT records are dropped first, then answers from the end together with their
    additional records. If the first answer is still too long, its additional records are dropped.
    """
    limit = records_max(request, rules) if reply.are_instances else RECORDS_MAX
    for each in reply.answers:
        if each.record.rdtype != CNAME:
            break
        limit += 1  # aliases do not count: a part of their chain would lead to no address
    answers = reply.answers[:limit]
    response = _Response(request, reply, rules)
    if not response.fill(answers):
        response = _Response(request, reply, rules, omits_txt=True)
        response.fill(answers)
    # Set the TC (truncated) flag, which makes the client retry over TCP, if answers were dropped.
    # Instances dropped only because of `udp_answer_limit` do not count, unless `enable_truncate` is
    # set.
    is_sample = reply.are_instances and request.bytes_max == UDP_BYTES and not rules.truncate
    is_flagged = len(response.answers) < len(answers if is_sample else reply.answers)
    # Over TCP there is no retry, and a resolver may discard an answer that has the TC flag.
    is_flagged &= rules.truncate or not (request.over_tcp and reply.are_instances)
    return response.encode(_AA | _TC if is_flagged else _AA)


def encode_forwarded(request: DnsRequest) -> bytes:
    """Return the query for a recursor, with the id 0: only the question and its OPT record."""
    _, flags = _PAIR.unpack_from(request.packet)
    opt = b""
    if edns := request.edns:
        payload = min(edns.payload, RELAYED_BYTES_MAX)
        opt = b"\0" + RECORD_FIELDS.pack(OPT, payload, edns.flags, len(edns.options)) + edns.options
    return _HEADER.pack(0, flags, 1, 0, 0, bool(opt)) + request.question_section + opt


def encode_relayed(request: DnsRequest, response: bytes, rcode: int) -> bytes:
    """Return a recursor's response for the client, with the response code `rcode`.

    The records are copied as bytes. If they exceed the client's size, or `RELAYED_BYTES_MAX` over
    UDP, they are all dropped and the TC flag makes the client retry over TCP.
    """
    _, flags = _PAIR.unpack_from(response)
    number, _ = _PAIR.unpack_from(request.packet)
    flags = flags & ~0x0F | _RA | rcode
    limit = request.bytes_max if request.over_tcp else min(request.bytes_max, RELAYED_BYTES_MAX)
    if len(response) > limit:
        return _HEADER.pack(number, flags | _TC, 1, 0, 0, 0) + request.question_section
    return _PAIR.pack(number, flags) + response[_PAIR.size :]


def is_response_to(query: bytes, packet: bytes) -> bool:
    """Whether a packet is a response with the id and the question of our query (RFC 5452, 9.1)."""
    if len(packet) < HEADER_BYTES or packet[:2] != query[:2]:
        return False
    _, flags, questions, *_ = _HEADER.unpack_from(packet)
    if not flags & _QR:
        return False
    if not questions:  # some servers leave the question out when they refuse it
        return rcode_of(packet) not in FINAL_RCODES
    end = _name_end(query, HEADER_BYTES, may_point=False)
    has_name = packet[HEADER_BYTES:end].lower() == query[HEADER_BYTES:end].lower()
    fields = slice(end, end + _PAIR.size)
    return questions == 1 and has_name and packet[fields] == query[fields]


def rcode_of(response: bytes) -> int:
    return response[3] & 0x0F


def is_truncated(response: bytes) -> bool:
    return bool(_PAIR.unpack_from(response)[1] & _TC)


def is_denial(response: bytes) -> bool:
    """Whether a response says that the requested name itself does not exist."""
    answers = _HEADER.unpack_from(response)[3]
    return rcode_of(response) == Rcode.NXDOMAIN and not answers


def records_max(request: DnsRequest, rules: Rules) -> int:
    """Return how many instances an answer may have. The message size may allow fewer."""
    if request.bytes_max == UDP_BYTES:
        return rules.udp_answer_limit
    most = SRV_RECORDS_MAX if request.rdtype == SRV else RECORDS_MAX
    return min(most, request.bytes_max // RECORD_BYTES_MIN)


class _Response:
    """A response under construction. Each section is a list of encoded records.

    Compression pointers lead only into the question and the answers. Their offsets do not depend on
    the other sections, so all sections can grow together until the response is full.
    """

    def __init__(
        self, request: DnsRequest, reply: Reply, rules: Rules, *, omits_txt: bool = False
    ) -> None:
        self._request = request
        self._reply = reply
        self._rules = rules
        self._omits_txt = omits_txt
        self.answers: list[bytes] = []
        self._authority: list[bytes] = []
        self._additional: list[bytes] = []
        self._seen: set[Record] = set()  # the records already in the additional section
        self._opt = _opt_record(request.edns, reply) if request.edns else b""
        self._answers_end = HEADER_BYTES + len(request.name) + _PAIR.size
        self._room = request.bytes_max - self._answers_end - len(self._opt)
        # The size of a plain UDP response is counted without compression.
        self._is_small = request.bytes_max == UDP_BYTES
        #: The compressed form of each name that is already in the packet.
        self._names = {ASKED: _QUESTION_POINTER if rules.compress else request.name}

    def fill(self, answers: Sequence[AnswerRecord]) -> bool:
        """Add these answers and the other sections of the reply. Return whether all of it fits."""
        is_whole = self._add_answers(answers)
        for record in self._reply.authority:
            is_whole &= self._add(self._authority, record)
        return is_whole and self._add_additional(self._reply.additional)

    def _add_answers(self, answers: Sequence[AnswerRecord]) -> bool:
        section = self.answers
        for answer in answers:
            if not self._add(section, answer.record):
                return False
            self._answers_end += len(section[-1])
            target = answer.record.target
            if target and self._rules.compress and self._answers_end < _POINTER_MAX:
                self._names[target] = (_POINTER | self._answers_end - len(target)).to_bytes(2)
            count = len(self._additional)
            if answer.additional and not self._add_additional(answer.additional):
                if len(section) > 1:
                    del section[-1], self._additional[count:]
                    # Add nothing more: a compression pointer could refer to the dropped answer.
                    self._room = 0
                return False
        return True

    def _add_additional(self, records: Sequence[Record]) -> bool:
        for record in records:
            if record in self._seen or (self._omits_txt and record.rdtype == TXT):
                continue
            if not self._add(self._additional, record):
                return False
            self._seen.add(record)
        return True

    def _add(self, section: list[bytes], record: Record) -> bool:
        owner = record.owner
        encoded = (self._names.get(owner) or self._shortened(owner)) + record.body
        size = len(encoded)
        if self._is_small:
            size = len(owner or self._request.name) + len(record.body)
        if size > self._room:
            return False
        self._room -= size
        section.append(encoded)
        return True

    def _shortened(self, name: WireName) -> bytes:
        """Replace a suffix shared with the question's name by a pointer (RFC 1035, 4.1.4)."""
        asked = self._request.name
        at = 0
        while self._rules.compress and name[at]:
            if asked.endswith(name[at:]):
                pointer = _POINTER | HEADER_BYTES + len(asked) - len(name[at:])
                return name[:at] + pointer.to_bytes(2)
            at += 1 + name[at]
        return name

    def encode(self, flags: int) -> bytes:
        """Return the packet. `flags` may have AA and TC."""
        packet = self._request.packet
        number, asked = _PAIR.unpack_from(packet)
        flags |= _QR | (asked & (_RD | _CD)) | (self._reply.rcode & 0x0F)
        flags |= _RA if self._rules.recursors else 0
        additional = len(self._additional) + bool(self._opt)
        header = _HEADER.pack(number, flags, 1, len(self.answers), len(self._authority), additional)
        question = self._request.question_section
        return b"".join(
            [header, question, *self.answers, *self._authority, *self._additional, self._opt]
        )


def _opt_record(edns: Edns, reply: Reply) -> bytes:
    """Return the OPT record, which repeats the client's size and subnet.

    The scope of the subnet says which other clients may get the same answer (RFC 7871, 7.2.1).
    """
    data = b""
    if (subnet := edns.subnet) is not None:
        scope = subnet.bits if reply.depends_on_subnet else 0
        value = _SUBNET.pack(subnet.family, subnet.bits, scope) + subnet.prefix
        data = _PAIR.pack(ECS, len(value)) + value
    if reply.fails_open:
        data += _PAIR.pack(EDE, len(_FAILING_OPEN)) + _FAILING_OPEN
    extended = reply.rcode >> 4 << 24
    return b"\0" + RECORD_FIELDS.pack(OPT, edns.payload, extended, len(data)) + data
