"""Decoding questions, and encoding and truncating replies."""

import random
import struct
from contextlib import suppress
from typing import Any

import dns.edns
import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.rrset
import pytest
from dns.rcode import Rcode
from dns.rdatatype import RdataType
from hypothesis import given
from hypothesis import strategies as st

from registry.config.values import AgentConfig, DnsConfig
from registry.features.dns.messages import (
    DnsRequest,
    Malformed,
    Unanswerable,
    encode_error,
    encode_reply,
    read_question,
)
from registry.features.dns.records import (
    ASKED,
    AnswerRecord,
    Record,
    address_record,
    make_record,
    meta_records,
    srv_record,
)
from registry.features.dns.resolver import Reply
from registry.features.dns.rules import Rules
from support.agents.dns_core import wire

NAME = dns.name.from_text("web.service.consul.")
OWNER = ASKED
CLIENT = ("127.0.0.1", 5353)


def rules(recursors: tuple[str, ...] = (), **more: Any) -> Rules:
    return Rules.from_config(AgentConfig(dns_config=DnsConfig(**more), recursors=recursors))


def request(rdtype: str = "A", *, over_tcp: bool = False, **more: Any) -> DnsRequest:
    query = dns.message.make_query(NAME, rdtype, **more)
    return read_question(query.to_wire(), CLIENT, over_tcp=over_tcp)


def addresses(count: int) -> Reply:
    found = [address_record(OWNER, 0, f"10.0.{at // 250}.{at % 250}") for at in range(count)]
    return Reply([AnswerRecord(each) for each in found if each is not None], are_instances=True)


def services(count: int, meta: dict[str, str] | None = None, node: str = "node") -> Reply:
    answers = []
    for number in range(count):
        target = wire(f"{node}{number}.node.dc1.consul.")
        address = address_record(target, 0, f"10.0.{number // 250}.{number % 250}")
        assert address is not None
        record = srv_record(OWNER, 0, 1, 80, target)
        answers.append(AnswerRecord(record, (address, *meta_records(target, 0, meta))))
    return Reply(answers, are_instances=True)


def texts(count: int) -> Reply:
    """Return a node with this metadata."""
    meta = {f"key-{number:02}": "v" * 20 for number in range(count)}
    return Reply([AnswerRecord(each) for each in meta_records(OWNER, 0, meta)])


def read(packet: bytes) -> dns.message.Message:
    return dns.message.from_wire(packet, one_rr_per_rrset=True)


def counts(packet: bytes) -> tuple[int, int]:
    """Return the number of records in the answer and the additional section."""
    message = read(packet)
    return len(message.answer), len(message.additional)


@pytest.mark.parametrize(
    ("question", "limit", "count"),
    [
        ({}, 3, 3),
        ({}, 1, 1),
        ({}, 8, 8),
        ({}, 100, 8),
        ({"use_edns": 0, "payload": 512}, 3, 3),
        ({"use_edns": 0, "payload": 4096}, 3, 20),
        ({"over_tcp": True}, 3, 20),
    ],
    ids=["plain", "one", "eight", "never more", "EDNS 512", "EDNS 4096", "over TCP"],
)
def test_number_of_records_over_udp(question: dict[str, Any], limit: int, count: int) -> None:
    packet = encode_reply(request(**question), addresses(20), rules(udp_answer_limit=limit))
    assert counts(packet) == (count, 0)


def test_number_of_records_over_tcp() -> None:
    assert counts(encode_reply(request(over_tcp=True), addresses(3000), rules()))[0] == 3000
    packet = encode_reply(request(over_tcp=True), addresses(6000), rules())
    assert counts(packet)[0] == 4093  # 4096 would not fit
    assert 0xFFFF - 16 < len(packet) <= 0xFFFF
    question = request("SRV", over_tcp=True)
    packet = encode_reply(question, services(1500), rules())
    assert 0xFFFF - 500 < len(packet) <= 0xFFFF
    answers, additional = counts(packet)
    assert answers == additional <= 1024


def test_the_512_byte_limit_applies_to_the_uncompressed_size() -> None:
    reply = services(20)
    few = rules(udp_answer_limit=8)
    packet = encode_reply(request("SRV"), reply, few)
    uncompressed = encode_reply(
        request("SRV"), reply, rules(udp_answer_limit=8, disable_compression=True)
    )
    assert counts(packet) == counts(uncompressed) == (4, 4)
    assert len(packet) < len(uncompressed) <= 512
    one_more = len(uncompressed) + (len(uncompressed) - 12 - 24) // 4
    assert one_more > 512


def test_udp_responses_are_limited_even_if_the_client_accepts_more() -> None:
    """The source address may be forged, and large responses would flood its owner."""
    packet = encode_reply(request("SRV", use_edns=0, payload=65_535), services(1000), rules())
    assert 8000 < len(packet) <= 8192


@pytest.mark.parametrize("size", [700, 1232, 4096, 8192])
def test_a_response_uses_the_announced_size(size: int) -> None:
    question = request("SRV", use_edns=0, payload=size)
    packet = encode_reply(question, services(200), rules())
    answers, additional = counts(packet)
    assert answers == additional
    assert len(packet) <= size < len(packet) + 80
    assert read(packet).payload == size


def test_an_announced_size_below_512_counts_as_512() -> None:
    for size in (0, 100):
        packet = encode_reply(request("SRV", use_edns=0, payload=size), services(100), rules())
        assert 200 < len(packet) <= 512


@pytest.mark.parametrize(
    ("question", "count"),
    [({}, 3), ({"use_edns": 0, "payload": 1232}, 18), ({"use_edns": 0, "payload": 4096}, 40)],
    ids=["plain", "EDNS 1232", "EDNS 4096"],
)
def test_metadata_is_dropped_before_instances(question: dict[str, Any], count: int) -> None:
    """Each of the 40 nodes has the metadata that an agent sets."""
    reply = services(40, {"consul-network-segment": ""}, node="worker-a-")
    packet = encode_reply(request("SRV", **question), reply, rules())
    kinds = [each.rdtype for each in read(packet).additional]
    assert counts(packet)[0] == kinds.count(RdataType.A) == count
    assert kinds.count(RdataType.TXT) == (40 if count == 40 else 0)


def test_long_metadata_is_dropped_and_all_instances_stay() -> None:
    assert counts(encode_reply(request("SRV"), services(3, {"k": "v" * 500}), rules())) == (3, 3)
    node = Reply(addresses(1).answers, additional=meta_records(OWNER, 0, {"k": "v" * 500}))
    assert counts(encode_reply(request(), node, rules())) == (1, 0)


def test_additional_addresses_are_dropped_before_the_last_answer() -> None:
    (answer,) = services(1).answers
    behind = tuple(each.record for each in addresses(40).answers)
    packet = encode_reply(request("SRV"), Reply([AnswerRecord(answer.record, behind)]), rules())
    assert counts(packet)[0] == 1
    assert 0 < counts(packet)[1] < 40
    assert len(packet) <= 512


@pytest.mark.parametrize("size", [513, 1232, 4096])
def test_many_additional_records_fill_the_announced_size(size: int) -> None:
    (answer,) = services(1).answers
    behind = tuple(each.record for each in addresses(300).answers)
    reply = Reply([AnswerRecord(answer.record, behind)], are_instances=True)
    packet = encode_reply(request("SRV", use_edns=0, payload=size), reply, rules())
    assert counts(packet)[0] == 1
    assert size - 16 < len(packet) <= size


def test_the_answer_limit_applies_to_instances_only() -> None:
    """A few instances are enough, but all records of a node matter."""
    packet = encode_reply(request("TXT"), texts(6), rules(udp_answer_limit=1))
    assert counts(packet) == (6, 0)
    assert not read(packet).flags & dns.flags.TC


def test_a_truncated_answer_about_a_node_sets_tc() -> None:
    packet = encode_reply(request("TXT"), texts(30), rules())
    assert 6 < counts(packet)[0] < 30
    assert read(packet).flags & dns.flags.TC
    assert counts(encode_reply(request("TXT", over_tcp=True), texts(30), rules()))[0] == 30


def test_an_answer_longer_than_the_limit_is_dropped() -> None:
    reply = Reply([AnswerRecord(each) for each in meta_records(OWNER, 0, {"k": "v" * 600})])
    packet = encode_reply(request("TXT"), reply, rules())
    assert counts(packet) == (0, 0)
    assert read(packet).flags & dns.flags.TC


def test_an_answer_limit_of_zero_returns_no_records() -> None:
    assert counts(encode_reply(request(), addresses(5), rules(udp_answer_limit=0))) == (0, 0)


@pytest.mark.parametrize(("truncate", "count"), [(True, 3), (True, 4), (False, 4)])
def test_tc_is_set_for_the_answer_limit_only_if_enabled(truncate: bool, count: int) -> None:
    packet = encode_reply(request(), addresses(count), rules(enable_truncate=truncate))
    assert bool(read(packet).flags & dns.flags.TC) == (truncate and count > 3)


@pytest.mark.parametrize(
    ("how", "count"),
    [({}, 8), ({"use_edns": 0, "payload": 4096}, 111)],
    ids=["udp", "edns"],
)
def test_tc_is_set_if_instances_do_not_fit(how: dict[str, Any], count: int) -> None:
    for size in (2, count):
        packet = encode_reply(request("SRV", **how), services(size), rules(udp_answer_limit=8))
        assert ("TC" in flags(packet)) == (counts(packet)[0] < size) == (size == count)


@pytest.mark.parametrize("truncate", [False, True])
def test_tc_is_set_over_tcp_only_if_enabled(truncate: bool) -> None:
    asked = request("SRV", over_tcp=True)
    packet = encode_reply(asked, services(1025), rules(enable_truncate=truncate))
    assert ("TC" in flags(packet)) == truncate


def test_compression_can_be_disabled() -> None:
    short = encode_reply(request(), addresses(3), rules())
    long = encode_reply(request(), addresses(3), rules(disable_compression=True))
    assert len(long) == len(short) + 3 * (len(NAME.to_wire() or b"") - 2)
    assert read(short).answer == read(long).answer


def test_additional_records_are_not_repeated() -> None:
    reply = services(1)
    twice = Reply([*reply.answers, *reply.answers], additional=list(reply.answers[0].additional))
    assert counts(encode_reply(request("SRV"), twice, rules()))[1] == 1


def flags(packet: bytes) -> set[str]:
    return set(dns.flags.to_text(read(packet).flags).split())


def test_flags() -> None:
    assert flags(encode_reply(request(), addresses(1), rules())) == {"QR", "AA", "RD"}
    with_recursors = rules(recursors=("127.0.0.1:53",))
    assert flags(encode_reply(request(), addresses(1), with_recursors)) == {"QR", "AA", "RD", "RA"}
    assert flags(encode_error(request(), Rcode.SERVFAIL, rules())) == {"QR", "AA", "RD"}
    query = dns.message.make_query("example.com", "A")
    foreign = read_question(query.to_wire(), CLIENT, over_tcp=False)
    assert flags(encode_error(foreign, Rcode.SERVFAIL, rules())) == {"QR", "RD"}


def test_the_response_keeps_the_spelling_of_the_question() -> None:
    query = dns.message.make_query("WeB.Service.consul", "A", id=7)
    question = read_question(query.to_wire(), CLIENT, over_tcp=False)
    message = read(encode_reply(question, addresses(1), rules()))
    assert message.id == 7
    assert message.question[0].name.to_text() == "WeB.Service.consul."


@pytest.mark.parametrize(("depends", "scope"), [(False, 0), (True, 24)])
@pytest.mark.parametrize("subnet", ["198.51.100.0", "2001:d00::"])
def test_the_client_subnet_is_echoed_with_its_scope(subnet: str, depends: bool, scope: int) -> None:
    option = dns.edns.ECSOption(subnet, 24)
    question = request(use_edns=0, payload=1400, options=[option])
    assert question.question(rules()).subnet == subnet
    reply = addresses(1)
    packet = encode_reply(question, Reply(reply.answers, depends_on_subnet=depends), rules())
    message = read(packet)
    (echoed,) = message.options
    assert isinstance(echoed, dns.edns.ECSOption)
    assert (echoed.address, echoed.srclen, echoed.scopelen) == (option.address, 24, scope)
    assert message.payload == 1400
    assert message.edns == 0


def test_extended_response_codes() -> None:
    packet = encode_error(request(use_edns=0), Rcode.BADVERS, rules())
    assert read(packet).rcode() == Rcode.BADVERS


# Invalid questions

GOOD = dns.message.make_query(NAME, "A", id=0x1234).to_wire()


def with_opt(options: bytes, count: int = 1) -> bytes:
    opt = b"\0" + struct.pack("!HHIH", RdataType.OPT, 1232, 0, len(options)) + options
    return GOOD[:10] + count.to_bytes(2) + GOOD[12:] + opt * count


@pytest.mark.parametrize(
    "packet",
    [b"", b"\x12", GOOD[:11], GOOD[:2] + b"\x80" + GOOD[3:]],
    ids=["nothing", "a byte", "half a header", "an answer"],
)
def test_packets_without_a_response(packet: bytes) -> None:
    with pytest.raises(Unanswerable):
        read_question(packet, CLIENT, over_tcp=False)


@pytest.mark.parametrize(
    ("packet", "rcode"),
    [
        (GOOD[:-1], Rcode.FORMERR),
        (GOOD[:12] + b"\xc0\x0c" + GOOD[-4:], Rcode.FORMERR),
        (GOOD[:4] + b"\0\0" + GOOD[6:12], Rcode.FORMERR),
        (GOOD[:4] + b"\0\2" + GOOD[6:] + GOOD[12:], Rcode.FORMERR),
        (GOOD[:6] + b"\0\1" + GOOD[8:] + GOOD[12:] + bytes(6), Rcode.FORMERR),
        (GOOD[:10] + b"\0\5" + GOOD[12:] + (b"\xc0\x0c\0\1\0\1" + bytes(6)) * 5, Rcode.FORMERR),
        (GOOD + bytes(4096), Rcode.FORMERR),
        (GOOD[:12] + b"\1a" * 128 + GOOD[-5:], Rcode.FORMERR),
        (with_opt(b"", 2), Rcode.FORMERR),
        (with_opt(bytes(4))[:-1], Rcode.FORMERR),
        (with_opt(bytes.fromhex("000a 0008 00")), Rcode.FORMERR),
        (with_opt(bytes.fromhex("0008 0005 0003 0800 0a")), Rcode.FORMERR),
        (with_opt(bytes.fromhex("0008 0009 0001 2800 0a00000000")), Rcode.FORMERR),
        (GOOD[:2] + b"\x28" + GOOD[3:], Rcode.NOTIMP),
        (GOOD[:2] + b"\x21" + GOOD[3:], Rcode.NOTIMP),
    ],
    ids=[
        "cut",
        "a ring of names",
        "no question",
        "two questions",
        "an answer in it",
        "too much besides",
        "too long",
        "too long a name",
        "two OPT records",
        "a cut OPT record",
        "a cut option",
        "an unknown family",
        "too long a subnet",
        "update",
        "notify",
    ],
)
def test_packets_answered_with_an_error_code(packet: bytes, rcode: Rcode) -> None:
    with pytest.raises(Malformed) as caught:
        read_question(packet, CLIENT, over_tcp=False)
    number, said = struct.unpack_from("!HH", caught.value.answer)
    assert (number, said & 0x0F, len(caught.value.answer)) == (0x1234, rcode, 12)
    assert said & dns.flags.QR
    assert not said & dns.flags.AA


@given(st.binary(max_size=600))
def test_random_packets(packet: bytes) -> None:
    _read_or_refused(packet)


@given(st.integers(0, 1 << 32))
def test_questions_with_changed_bytes(seed: int) -> None:
    rng = random.Random(seed)
    option = dns.edns.ECSOption("198.51.100.0", 24)
    query = dns.message.make_query(NAME, "SRV", use_edns=0, options=[option])
    packet = bytearray(query.to_wire())
    for _ in range(rng.randrange(1, 6)):
        packet[rng.randrange(2, len(packet))] = rng.randrange(256)
    _read_or_refused(bytes(packet))
    _read_or_refused(bytes(packet[: rng.randrange(12, len(packet) + 1)]))


def _read_or_refused(packet: bytes) -> None:
    """Any decoded question gets a valid response, and means what it means to dnspython."""
    try:
        question = read_question(packet, CLIENT, over_tcp=False)
    except Unanswerable:
        return
    except Malformed as error:
        dns.message.from_wire(error.answer)
        return
    answer = encode_reply(question, services(3), rules())
    dns.message.from_wire(answer)
    assert len(answer) <= question.bytes_max
    with suppress(dns.exception.DNSException):  # it also validates what we skip
        assert_decoded_alike(question)


def assert_decoded_alike(ours: DnsRequest) -> None:
    theirs = dns.message.from_wire(ours.packet, keyring=False, ignore_trailing=True)
    (entry,) = theirs.question
    assert ours.name == entry.name.to_wire()
    assert (ours.rdtype, ours.rdclass) == (entry.rdtype, entry.rdclass)
    edns = (ours.edns.version, ours.edns.payload) if ours.edns else (-1, 0)
    assert edns == (theirs.edns, theirs.payload)
    subnets = [each for each in theirs.options if isinstance(each, dns.edns.ECSOption)]
    echoed = read(encode_reply(ours, addresses(1), rules())).options
    assert list(echoed) == [dns.edns.ECSOption(each.address, each.srclen) for each in subnets[:1]]


_OPTIONS = st.one_of(
    st.builds(dns.edns.ECSOption, st.ip_addresses(v=4).map(str), st.integers(0, 32)),
    st.builds(dns.edns.ECSOption, st.ip_addresses(v=6).map(str), st.integers(0, 128)),
    st.builds(dns.edns.GenericOption, st.sampled_from([10, 12]), st.binary(min_size=8, max_size=8)),
)


@given(
    st.lists(st.binary(min_size=1, max_size=63), max_size=3),
    st.none() | st.lists(_OPTIONS, max_size=3),
    st.booleans(),
)
def test_questions_are_decoded_as_dnspython_decodes_them(
    labels: list[bytes], options: list[dns.edns.Option] | None, has_soa: bool
) -> None:
    name = dns.name.Name([*labels, b""])
    query = dns.message.make_query(name, "IXFR" if has_soa else "A", options=options)
    if has_soa:
        query.authority.append(dns.rrset.from_text(name, 0, "IN", "SOA", ". . 1 1 1 1 1"))
    assert_decoded_alike(read_question(query.to_wire(), CLIENT, over_tcp=False))


def test_records_are_hashable() -> None:
    one, two = (address_record(OWNER, 0, text) for text in ("10.0.0.1", "10.0.0.1"))
    assert isinstance(one, Record)
    assert one == two


@pytest.mark.parametrize("padding", range(0x4000 - 150, 0x4000 - 30, 20))
def test_no_pointer_leads_beyond_the_first_16_kib(padding: int) -> None:
    """A target may begin below that limit while its later labels lie beyond it."""
    names = ["x" * 60 + ".example.", "example."]
    about = tuple(filter(None, (address_record(wire(each), 0, "10.0.0.1") for each in names)))
    answers = [
        AnswerRecord(make_record(OWNER, 0, 65280, bytes(padding))),
        AnswerRecord(srv_record(OWNER, 0, 1, 80, wire(names[0])), about),
    ]
    packet = encode_reply(request("SRV", over_tcp=True), Reply(answers), rules())
    assert [each.name.to_text() for each in read(packet).additional] == names
