"""What the servers make of reports."""

from typing import Any

import pytest

from registry.features.appconfig.serve.report_command import Notice, StoreReports
from registry.features.appconfig.serve.sources_query import ReadSources
from registry.features.appconfig.serve.status import ReleaseStatus
from registry.features.appconfig.tables.reports import REPORTERS, REPORTS
from registry.state.catalog.commands import Deregister, Register
from registry.values.catalog import Service
from support.agents.state import Replica, newest_replica


def registration(service: str) -> Register:
    return Register(node="n", address="10.0.0.1", service=Service(id="w1", name=service))


def report(replica: Replica, app: str = "web", **fields: Any) -> Any:
    notices = (Notice("W1", node="N", **fields),)
    return replica.apply(StoreReports(app=app, notices=notices, now_ms=60_000))


ONE = {"release": 1, "digest": "a"}
TWO = {"release": 2, "digest": "b"}
FETCH = {"is_fetch": True}


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        pytest.param(ONE | FETCH, ONE, ("applied", 1, "a"), id="applied"),
        pytest.param(ONE, ONE | FETCH, ("applied", 1, "a"), id="fetched-again"),
        pytest.param(ONE, TWO | FETCH, ("fetched", 2, "b"), id="fetched-the-next"),
        pytest.param(ONE | {"error": "no"}, TWO | FETCH, ("rejected", 1, "a"), id="rejected"),
        pytest.param(ONE | {"error": "no"}, TWO, ("applied", 2, "b"), id="recovered"),
        pytest.param(ONE | FETCH, {"release": 1}, ("applied", 1, "a"), id="no-digest"),
        pytest.param(ONE | FETCH, {"release": 2}, ("applied", 2, ""), id="no-old-digest"),
        pytest.param(TWO, ONE | {"age_ms": 5000}, ("applied", 2, "b"), id="overtaken"),
    ],
)
def test_one_report_after_another(first: Any, second: Any, expected: object) -> None:
    replica = newest_replica()
    replica.apply(registration("web"))
    machine = replica.machine
    with machine.topics.waiting(ReadSources(app="web").topics(machine.reader)) as reader:
        assert [report(replica, **each) for each in (first, second)] == [None, None]
    (stored,) = replica.ask(ReleaseStatus(app="web")).reports
    assert (stored.state, stored.release, stored.digest) == expected
    assert not reader.event.is_set()


@pytest.mark.parametrize(
    "end", [Deregister(node="n"), Deregister(node="n", service_id="w1"), registration("other")]
)
def test_a_report_needs_an_instance_and_ends_with_it(
    end: Deregister | Register,
) -> None:
    replica = newest_replica()
    assert report(replica).kind == "not-found"
    replica.apply(registration("web"))
    assert (report(replica), report(replica, "shop")) == (None, None)
    assert len(list(REPORTS.scan(replica.machine.reader))) == 2
    replica.apply(end)
    assert not [*REPORTS.scan(replica.machine.reader), *REPORTERS.scan(replica.machine.reader)]
