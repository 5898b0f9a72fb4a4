"""The Serf core by itself: cases that the transcripts do not cover."""

import random
from dataclasses import dataclass, field

import msgspec
import pytest
from msgspec import structs

from registry.errors import LocalProtocolError, TimedOut, TooLarge
from registry.membership.addresses import Address
from registry.membership.interfaces import LogNotice
from registry.membership.merge_rules import wan_merge_error
from registry.membership.serf.context import MemberPhase, SerfContext
from registry.membership.serf.core import SerfCore
from registry.membership.serf.member_table import MemberTable
from registry.membership.serf.messages import (
    JoinIntent,
    KeyRequest,
    LeaveIntent,
    QueryMessage,
    QueryResponse,
    RelayMessage,
    RelayTarget,
    State,
    UserEventMessage,
    decode,
    encode,
    encode_coordinate,
    encode_tags,
)
from registry.membership.serf.queries import NewQuery
from registry.membership.serf.snapshot import (
    EVENT_CLOCK,
    MEMBER_CLOCK,
    QUERY_CLOCK,
    SnapshotLog,
    SnapshotState,
)
from registry.membership.serf.values import (
    Deliver,
    Left,
    MemberEvent,
    QueryAnswer,
    QueryEvent,
    SerfOutput,
    UserEvent,
)
from registry.membership.settings import PoolSettings
from registry.membership.swim.wire import NodeState, SwimNode
from registry.values.coordinates import Coordinate
from registry.values.members import MemberStatus

ALPHA = SwimNode("alpha", ("10.0.0.1", 7946), encode_tags({"role": "web"}))
BETA = SwimNode("beta", ("10.0.0.2", 7946), encode_tags({"role": "db"}))


@dataclass
class Lower:
    """A SWIM layer that records all calls."""

    sent: list[tuple[Address, bytes]] = field(default_factory=list)
    rejoined: list[Address] = field(default_factory=list)
    forgotten: list[str] = field(default_factory=list)
    metas: list[bytes] = field(default_factory=list)
    leaves: int = 0
    has_hearers: bool = True
    incarnation: int = 1

    def send_user(self, address: Address, data: bytes) -> None:
        self.sent.append((address, data))

    def reconnect(self, name: str, address: Address) -> None:
        self.rejoined.append(address)

    def leave(self) -> None:
        self.leaves += 1

    def update_meta(self, meta: bytes) -> None:
        self.metas.append(meta)

    def expel(self, name: str) -> None:
        raise NotImplementedError("these members name no cluster")

    def forget(self, name: str) -> None:
        self.forgotten.append(name)


class Alpha:
    """The core of alpha, which knows beta."""

    def __init__(
        self,
        previous: SnapshotState | None = None,
        snapshot: SnapshotLog | None = None,
        seed: int = 1,
    ) -> None:
        self.lower = Lower()
        settings = PoolSettings(
            name="alpha",
            tags={"role": "web"},
            bind=ALPHA.address,
            rules=wan_merge_error,
        )
        context = SerfContext(
            settings, ALPHA.address, self.lower, random.Random(seed), snapshot=snapshot
        )
        self.core = SerfCore(context, previous)
        self.core.node_joined(ALPHA)
        self.core.node_joined(BETA)
        self.core.take_output()

    def hear(self, *messages: bytes) -> list[SerfOutput]:
        for message in messages:
            self.core.message_received(message)
        return self.core.take_output()

    def merge_error(self, node: SwimNode) -> object:
        with pytest.raises(StopIteration) as end:
            next(self.core.merge_error([node]))
        return end.value.value

    def pass_time(self, now_ms: int) -> list[SerfOutput]:
        self.core.at(now_ms)
        self.core.advance()
        return self.core.take_output()


def test_a_new_member_knows_itself() -> None:
    core = Alpha().core
    assert core.local_member.tags == {"role": "web"}
    assert core.coordinate_of("alpha") == core.coordinate == Coordinate()
    assert core.meta() == ALPHA.meta
    assert core.statistics()["members"] == 2


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"", id="nothing"),
        pytest.param(b"\x63\x80", id="unknown type"),
        pytest.param(encode(KeyRequest(b"")), id="only valid as a payload"),
        pytest.param(encode(RelayMessage(RelayTarget(b"\1", 1), "x", b"")), id="relay to nowhere"),
        pytest.param(encode(QueryMessage(1, 2, b"", 1, "x", flags=1)), id="query from nowhere"),
    ],
)
def test_an_invalid_message_is_counted(data: bytes) -> None:
    alpha = Alpha()
    outputs = alpha.hear(data)
    assert alpha.core.statistics()["refused"] == 1
    assert [type(output) for output in outputs] == [LogNotice]
    assert alpha.lower.sent == []


@pytest.mark.parametrize("data", [b"\x99", encode(JoinIntent(1, "x"))], ids=["garbage", "other"])
def test_an_invalid_state_is_counted(data: bytes) -> None:
    alpha = Alpha()
    list(alpha.core.merge_remote_state(data, join=True))
    assert alpha.core.statistics()["refused"] == 1


def test_an_empty_state_changes_no_clock() -> None:
    alpha = Alpha()
    list(alpha.core.merge_remote_state(encode(State(0, {}, (), 0, (), 0)), join=False))
    statistics = alpha.core.statistics()
    assert [statistics[f"{name}_time"] for name in ("member", "event", "query")] == [1, 1, 1]


def test_clocks_catch_up_with_a_received_state() -> None:
    alpha = Alpha()
    list(alpha.core.merge_remote_state(encode(State(7, {}, (), 8, (), 9)), join=False))
    statistics = alpha.core.statistics()
    assert [statistics[f"{name}_time"] for name in ("member", "event", "query")] == [7, 8, 9]


def test_a_join_can_ignore_old_events() -> None:
    alpha = Alpha()
    alpha.core.events.ignores_old = True
    list(alpha.core.merge_remote_state(encode(State(1, {}, (), 8, (), 1)), join=True))
    assert alpha.hear(encode(UserEventMessage(7, "old"))) == []
    assert alpha.hear(encode(UserEventMessage(8, "new"))) == [Deliver(UserEvent(8, "new"))]


def test_a_state_that_lists_a_member_as_left_is_believed_only_once_it_has_failed() -> None:
    alpha = Alpha()
    state = encode(State(9, {"beta": 6}, ("beta",), 0, (), 0))
    list(alpha.core.merge_remote_state(state, join=False))
    assert status_of(alpha, "beta") is MemberStatus.ALIVE
    alpha.core.node_left(BETA)
    assert status_of(alpha, "beta") is MemberStatus.FAILED
    list(alpha.core.merge_remote_state(state, join=False))
    assert status_of(alpha, "beta") is MemberStatus.LEFT


def test_a_status_time_from_an_earlier_run_causes_a_new_join_intent() -> None:
    alpha = Alpha()
    list(alpha.core.merge_remote_state(encode(State(0, {"alpha": 6}, (), 0, (), 0)), join=False))
    assert alpha.core.broadcasts(1000, 0) == [encode(JoinIntent(7, "alpha"))]
    list(alpha.core.merge_remote_state(encode(State(0, {"alpha": 7}, (), 0, (), 0)), join=False))
    assert alpha.core.broadcasts(1000, 0) == [encode(JoinIntent(7, "alpha"))]  # a repeat


def status_of(alpha: Alpha, name: str) -> MemberStatus:
    return next(member.status for member in alpha.core.members if member.name == name)


def test_a_relay_forwards_the_inner_message() -> None:
    alpha = Alpha()
    alpha.hear(encode(RelayMessage(RelayTarget(b"\x0a\0\0\2", 7946), "beta", b"inner")))
    assert alpha.lower.sent == [(BETA.address, b"inner")]


def test_acks_carry_coordinates() -> None:
    alpha = Alpha()
    alpha.core.ping_completed("beta", 20.0, b"")
    alpha.core.ping_completed("beta", 20.0, b"\x01\xc1")
    alpha.core.ping_completed("beta", -1.0, encode_coordinate(Coordinate()))
    assert alpha.core.coordinate_of("beta") is None
    assert alpha.core.statistics()["refused"] == 2
    alpha.core.ping_completed("beta", 20.0, encode_coordinate(Coordinate()))
    assert alpha.core.coordinate_of("beta") == Coordinate()


def test_reports_about_unknown_nodes_cause_no_event() -> None:
    alpha = Alpha()
    stranger = SwimNode("nobody", ("10.0.0.9", 1))
    alpha.core.node_left(stranger)
    alpha.core.node_updated(stranger)
    assert alpha.core.take_output() == []


def test_unreadable_tags_are_empty() -> None:
    alpha = Alpha()
    alpha.core.node_joined(SwimNode("odd", ("10.0.0.9", 1), b"\xff\xc1"))
    assert [member.tags for member in alpha.core.members if member.name == "odd"] == [{}]


def test_the_merge_rules_apply_to_all_other_members() -> None:
    alpha = Alpha()
    assert alpha.core.alive_error(ALPHA) is None
    assert alpha.core.alive_error(BETA) == "Member 'beta' is not a server"
    assert alpha.merge_error(BETA) == "Member 'beta' is not a server"


def test_a_failed_member_is_contacted_again() -> None:
    alpha = Alpha()
    alpha.core.node_left(BETA)
    alpha.pass_time(30_000)  # one failed, one alive: tried for certain
    assert alpha.lower.rejoined == [BETA.address]


def test_a_member_that_failed_long_ago_is_forgotten() -> None:
    alpha = Alpha()
    alpha.core.ping_completed("beta", 20.0, encode_coordinate(Coordinate()))
    alpha.core.node_left(BETA)
    alpha.core.take_output()
    hours = 3_600_000
    outputs = alpha.pass_time(72 * hours + 15_000)
    events = [output.event for output in outputs if isinstance(output, Deliver)]
    assert [(event.kind.value) for event in events if isinstance(event, MemberEvent)] == [
        "member-reap"
    ]
    assert alpha.lower.forgotten == ["beta"]
    assert alpha.core.coordinate_of("beta") is None


def test_each_step_of_a_leave_has_a_timeout() -> None:
    """The intent is never sent, and the SWIM layer never reports that it has left."""
    alpha = Alpha()
    alpha.core.leaving.begin()
    alpha.core.leaving.begin()  # has no effect
    assert alpha.core.phase is MemberPhase.LEAVING
    assert alpha.core.local_member.status is MemberStatus.LEAVING
    assert alpha.pass_time(4_999) == []
    assert alpha.lower.leaves == 0
    alpha.pass_time(5_000)
    assert alpha.lower.leaves == 1
    alpha.pass_time(10_000)
    assert alpha.pass_time(12_999) == []
    assert alpha.pass_time(13_000) == [Left()]
    alpha.core.leaving.swim_left()  # too late, has no effect
    assert alpha.pass_time(60_000) == []


def test_a_leave_continues_as_soon_as_the_intent_was_sent() -> None:
    alpha = Alpha()
    alpha.core.leaving.begin()
    intents = [decode(data) for _ in range(4) for data in alpha.core.broadcasts(1400, 3)]
    assert intents == [LeaveIntent(1, "alpha")] * 4
    alpha.pass_time(1)
    assert alpha.lower.leaves == 1


def test_a_leave_intent_also_goes_to_members_that_seem_failed() -> None:
    """They may be alive, if this member was too slow to hear them."""
    alpha = Alpha()
    alpha.core.node_left(structs.replace(BETA, state=NodeState.DEAD))
    alpha.core.leaving.begin()
    assert alpha.core.broadcasts(1400, 3) == [encode(LeaveIntent(1, "alpha"))]


def test_a_member_that_refutes_while_it_leaves_counts_as_left() -> None:
    leaver = Alpha()
    other = MemberTable(recent_intent_timeout_ms=1000)

    def gossip() -> None:
        for data in leaver.core.broadcasts(1400, 3):
            intent = decode(data)
            assert isinstance(intent, LeaveIntent)
            other.leave_intent("alpha", intent.l_time, 0)

    member = leaver.core.local_member
    other.joined(member)
    other.gone("alpha", 0)  # a false alarm
    leaver.core.leaving.begin()
    gossip()
    other.joined(member)  # the refutation
    leaver.pass_time(5_000)
    other.gone("alpha", 0)  # the leaver's own dead message
    leaver.core.leaving.swim_left()
    gossip()
    assert [each.status for each in other] == [MemberStatus.LEFT]


def test_no_leave_intent_is_sent_if_gossip_has_no_receiver() -> None:
    alpha = Alpha()
    alpha.lower.has_hearers = False
    alpha.core.leaving.begin()
    assert alpha.core.broadcasts(1400, 3) == []
    assert alpha.lower.leaves == 1


def test_a_leaving_member_does_not_refute_its_leave() -> None:
    alpha = Alpha()
    alpha.core.leaving.begin()
    alpha.hear(encode(LeaveIntent(9, "alpha")))
    assert alpha.core.local_member.status is MemberStatus.LEAVING


def test_a_false_leave_intent_is_refuted_by_a_later_join_intent() -> None:
    alpha = Alpha()
    alpha.hear(encode(LeaveIntent(9, "alpha")))
    (refutation,) = (decode(data) for data in alpha.core.broadcasts(1400, 3))
    assert refutation == JoinIntent(10, "alpha")
    alpha.hear(encode(LeaveIntent(9, "alpha")))  # an echo
    assert alpha.core.statistics()["intent_queue"] == 1


def test_packets_are_filled_with_intents_then_queries_then_events() -> None:
    alpha = Alpha()
    alpha.core.events.fire("deploy", b"", coalesce=False)
    alpha.core.queries.ask(NewQuery(name="who"))
    alpha.core.intents.announce_join()
    kinds = [type(decode(data)) for data in alpha.core.broadcasts(1400, 3)]
    assert kinds == [JoinIntent, QueryMessage, UserEventMessage]
    sizes = [len(data) + 3 for data in alpha.core.broadcasts(1400, 3)]
    assert len(alpha.core.broadcasts(sizes[0] + sizes[1], 3)) == 2


@pytest.mark.parametrize(
    ("payload_bytes", "text"),
    [
        (507, "^user event exceeds configured limit of 512 bytes before encoding"),
        (500, "^encoded user event exceeds configured limit of 512 bytes after encoding"),
    ],
)
def test_an_event_that_is_too_large_is_not_sent(payload_bytes: int, text: str) -> None:
    alpha = Alpha()
    with pytest.raises(TooLarge, match=text):
        alpha.core.events.fire("a-name", b"x" * payload_bytes, coalesce=False)
    assert alpha.core.broadcasts(1400, 3) == []


def query(query_id: int = 7, **changes: object) -> bytes:
    fields = {"name": "who", "timeout_ns": 10**9, **changes}
    return encode(QueryMessage(1, query_id, b"\x0a\0\0\2", 7946, "beta", **fields))  # type: ignore[arg-type]


def event_of(outputs: list[SerfOutput]) -> QueryEvent:
    (output,) = outputs
    assert isinstance(output, Deliver)
    assert isinstance(output.event, QueryEvent)
    return output.event


def test_a_late_or_repeated_answer_is_rejected() -> None:
    alpha = Alpha()
    event = event_of(alpha.hear(query()))
    assert alpha.hear(query()) == []  # a repeat
    alpha.core.queries.respond(event, b"me")
    assert decode(alpha.lower.sent[0][1]) == QueryResponse(1, 7, "alpha", 0, b"me")
    with pytest.raises(LocalProtocolError):
        alpha.core.queries.respond(event, b"me again")
    late = event_of(alpha.hear(query(8)))
    alpha.pass_time(1_001)
    with pytest.raises(TimedOut):
        alpha.core.queries.respond(late, b"me")


def test_a_query_with_the_no_broadcast_flag_is_not_gossiped_on() -> None:
    alpha = Alpha()
    alpha.hear(query(flags=2))
    assert alpha.core.broadcasts(1400, 3) == []
    alpha.hear(query(8))
    assert len(alpha.core.broadcasts(1400, 3)) == 1


def test_a_client_of_consul_learns_which_address_has_its_name() -> None:
    """Without an answer, the name's owner would lose its vote and stop gossiping."""
    alpha = Alpha()
    for query_id, name in ((7, b"nobody"), (8, b"beta"), (9, b"alpha")):
        alpha.hear(query(query_id, name="_serf_conflict", payload=name))
    payloads = [decode(data).payload for _, data in alpha.lower.sent]  # type: ignore[union-attr]
    assert len(payloads) == 2  # alpha does not vote about itself
    assert payloads[0] == b"\x06\xc0"
    assert b"beta" in (payloads[1] or b"")


def test_a_query_with_a_filter_is_only_gossiped_on() -> None:
    data = query(filters=(b"\x00\x91\xa5alpha",), flags=1)
    alpha = Alpha()
    assert not any(isinstance(output, Deliver) for output in alpha.hear(data))
    assert alpha.lower.sent == []
    assert alpha.core.broadcasts(1400, 3) == [data]


def test_answers_without_an_open_query_are_dropped() -> None:
    alpha = Alpha()
    query_id = alpha.core.queries.ask(NewQuery(name="who", timeout_ms=1_000))
    alpha.core.take_output()
    stray = [
        QueryResponse(1, query_id ^ 1, "beta"),
        QueryResponse(2, query_id, "beta"),
    ]
    assert alpha.hear(*(encode(response) for response in stray)) == []
    answer = encode(QueryResponse(1, query_id, "beta", 0, b"me"))
    assert alpha.hear(answer, answer) == [QueryAnswer(query_id, "beta", b"me")]
    alpha.core.queries.close(query_id)
    assert alpha.hear(encode(QueryResponse(1, query_id, "gamma"))) == []


def test_an_answer_too_long_to_be_relayed_is_still_sent_directly() -> None:
    alpha = Alpha()
    event = event_of(alpha.hear(query(relay_factor=1)))
    alpha.core.queries.respond(event, b"x" * 950)
    assert [address for address, _ in alpha.lower.sent] == [BETA.address]
    assert any(isinstance(output, LogNotice) for output in alpha.core.take_output())


def test_a_restart_continues_where_the_last_run_ended() -> None:
    alpha = Alpha(previous=SnapshotState({}, {MEMBER_CLOCK: 4, EVENT_CLOCK: 6, QUERY_CLOCK: 8}))
    statistics = alpha.core.statistics()
    assert [statistics[f"{name}_time"] for name in ("member", "event", "query")] == [5, 7, 9]
    assert alpha.hear(encode(UserEventMessage(6, "heard before"))) == []
    assert len(alpha.hear(encode(UserEventMessage(7, "new")))) == 1
    assert alpha.hear(query()) == []  # an old key query must not be executed again


def test_the_snapshot_records_facts_for_the_next_run() -> None:
    snapshot = SnapshotLog(SnapshotState(), 0, rejoin_after_leave=False)
    alpha = Alpha(snapshot=snapshot)
    alpha.core.intents.announce_join()
    alpha.hear(encode(UserEventMessage(3, "deploy")), query())
    alpha.core.node_updated(BETA)
    alpha.core.node_left(BETA)
    assert alpha.core.next_deadline_ms() == 0
    written = alpha.core.take_snapshot_write()
    assert written is not None
    assert written.text.splitlines() == [
        "alive: alpha 10.0.0.1:7946",
        "alive: beta 10.0.0.2:7946",
        "event-clock: 3",
        "not-alive: beta",
        "clock: 1",
        "query-clock: 1",
    ]


def test_the_merge_rules_see_left_nodes() -> None:
    alpha = Alpha()
    gone = SwimNode("gone", ("10.0.0.9", 1), b"", state=NodeState.LEFT)
    assert alpha.merge_error(gone) == "Member 'gone' is not a server"


def test_a_lasting_name_conflict_does_not_fill_the_log() -> None:
    """Every alive message of both nodes reports the conflict again."""
    alpha = Alpha()
    for _ in range(1000):
        alpha.core.conflict(BETA, SwimNode("beta", ("10.0.0.3", 7946)))
    notes = [output for output in alpha.core.take_output() if isinstance(output, LogNotice)]
    assert [note.text.rpartition("=")[2] for note in notes] == [str(1 << n) for n in range(10)]

    # A new pair of addresses is logged too, but forged addresses cannot fill the log.
    for number in range(10_000):
        other = SwimNode("beta", (f"10.1.{number >> 8}.{number & 255}", 7946))
        alpha.core.conflict(BETA, other)
    assert len(alpha.core.take_output()) < 300


def test_members_that_started_together_contact_failed_ones_at_different_times() -> None:
    seen = set()
    for seed in range(10):
        alpha = Alpha(seed=seed)
        alpha.core.node_left(BETA)
        for now_ms in range(0, 30_001, 100):
            alpha.pass_time(now_ms)
            if alpha.lower.rejoined:
                seen.add(now_ms)
                break
        assert alpha.lower.rejoined == [BETA.address], "within the first interval"
    assert len(seen) > 5


def test_a_pruned_member_is_kept_until_it_is_gone() -> None:
    """Its refutation may not have arrived here. A later push/pull has it in the status times."""
    alpha = Alpha()
    alpha.hear(encode(LeaveIntent(7, "beta", True)))
    for now_ms in range(0, 60_001, 1000):
        alpha.pass_time(now_ms)
    assert [m.status for m in alpha.core.members if m.name == "beta"] == [MemberStatus.LEAVING]
    list(alpha.core.merge_remote_state(encode(State(9, {"beta": 8}, (), 1, (), 1)), join=False))
    assert [m.status for m in alpha.core.members if m.name == "beta"] == [MemberStatus.ALIVE]

    alpha.hear(encode(LeaveIntent(9, "beta", True)))
    alpha.core.node_left(BETA)
    for now_ms in range(60_000, 70_001, 1000):
        alpha.pass_time(now_ms)
    assert [member.name for member in alpha.core.members] == ["alpha"]


def test_a_leaving_member_that_is_pruned_still_knows_itself() -> None:
    alpha = Alpha()
    alpha.core.leaving.begin()
    alpha.hear(encode(LeaveIntent(99, "alpha", True)))
    alpha.core.node_left(msgspec.structs.replace(BETA, name="alpha"))
    for now_ms in range(0, 20_001, 1000):
        alpha.pass_time(now_ms)
    assert alpha.core.local_member.status is MemberStatus.LEFT
