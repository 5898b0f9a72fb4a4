"""Which loads count as overload, and whose requests are refused then."""

from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest

from registry.runtime.fairness import fair_queue
from registry.runtime.fairness.fair_queue import FairQueue, Ticket
from registry.runtime.pacing.admission import Lane


class Service:
    """Works in steps of 0.1 s on its own clock."""

    def __init__(self) -> None:
        self.now_s = 1.0
        self.queue = FairQueue()
        self.started = Counter[str]()
        self.refused = Counter[str]()

    def add(self, caller: str = "loud", kind: str = "write") -> Ticket:
        start, refuse = (
            partial(each.update, [f"{caller} {kind}"]) for each in (self.started, self.refused)
        )
        return self.queue.add(((caller,), kind), start, refuse)

    def run(self, steps: int, arriving: int, served: int) -> None:
        for _ in range(steps):
            self.now_s += 0.1
            for _ in range(arriving):
                self.add()
            if served:
                self.queue.shed()
            for _ in range(min(served, len(self.queue.tickets))):
                self.queue.start_next()


@pytest.fixture
def service(monkeypatch: pytest.MonkeyPatch) -> Service:
    made = Service()
    monkeypatch.setattr(fair_queue, "time", SimpleNamespace(monotonic=lambda: made.now_s))
    return made


@pytest.mark.parametrize(
    "phases",
    [
        pytest.param([(100, 8, 0), (100, 8, 10)], id="a pause, a hanging disk or an election"),
        pytest.param([(1, 1000, 10), (100, 10, 10)], id="1,000 clients that wait"),
        pytest.param([(100, 3, 1), (100, 1, 1)], id="200 clients start on a starved machine"),
        pytest.param([(5, 200, 10), (100, 0, 10)], id="a burst"),
        pytest.param([(30, 50, 30), (100, 30, 30)], id="600 clients that wait start over 3 s"),
    ],
)
def test_a_long_wait_is_no_overload(service: Service, phases: list[tuple[int, int, int]]) -> None:
    for phase in phases:
        service.run(*phase)
    assert not service.refused


@pytest.mark.parametrize(
    ("clients", "gives_up", "is_overload"),
    [(10_000, False, False), (10_000, True, True), (14_000, False, True)],
)
async def test_a_burst_may_take_long_to_read(
    service: Service, clients: int, gives_up: bool, is_overload: bool
) -> None:
    lane = Lane(fair_queue.WAIT_S_MAX)
    service.queue = lane._queue
    for _ in range(clients // 400):
        lane.yield_to_input()
        service.run(1, 400, 4)
        if gives_up:
            service.queue.oldest.withdraw()
    service.run(30, 100, 100)
    assert bool(service.refused) == is_overload


def test_a_flood_is_refused_before_its_clients_give_up(service: Service) -> None:
    for _ in range(50):
        service.run(1, 40, 10)
        assert service.now_s - service.queue.oldest.arrived_s < 2


def test_only_the_excess_of_the_loud_caller_is_refused(service: Service) -> None:
    for _ in range(40):
        service.add("quiet")
        service.add(kind="read")
        service.run(1, 40, 10)
    assert service.started == {"loud write": 320, "loud read": 40, "quiet write": 40}
    service.run(6, 0, 10)
    assert not service.queue.callers
    refused = service.refused.copy()
    service.run(30, 0, 10)
    service.run(1, 300, 10)
    service.run(30, 0, 10)
    assert service.refused == refused


def test_few_requests_are_an_overload_if_their_clients_give_up(service: Service) -> None:
    for _ in range(60):
        service.run(1, 2, 1)
        while service.now_s - service.queue.oldest.arrived_s > 2:
            service.queue.oldest.withdraw()
    assert service.refused


def test_clients_that_give_up_just_after_their_start_count_too(service: Service) -> None:
    for _ in range(60):
        service.run(1, 2, 1)
        service.queue.note_wasted(service.now_s - service.queue.oldest.arrived_s)
    assert service.refused
