"""The rule of the chart's preStop hook. `test_helm_chart.py` runs the hook itself."""

import json
import runpy
import socket
from unittest.mock import Mock

import pytest

from support.platforms.kube import CHART

HOOK = runpy.run_path(str(CHART / "files" / "pre_stop.py"))


@pytest.mark.parametrize(
    ("own", "wanted", "healthy", "down", "step"),
    [
        pytest.param(2, 3, "012", "", "ask", id="an update"),
        pytest.param(4, 3, "01234", "", "leave", id="the last leaves first"),
        pytest.param(3, 3, "01234", "", "wait", id="one at a time"),
        pytest.param(3, 3, "0123", "", "leave", id="then the next"),
        pytest.param(2, 3, "0123", "", "wait", id="a rollback shrinks before it updates"),
        pytest.param(3, 3, "0123", "4", "leave", id="a dead one holds none up"),
        pytest.param(4, 3, "234", "01", "wait", id="the rest would have no quorum"),
        pytest.param(4, 3, "012", "", "leave", id="no vote yet"),
        pytest.param(1, 1, "01", "", "leave", id="one of two"),
        pytest.param(0, 1, "01", "", "wait", id="the other of two"),
        pytest.param(0, 1, "0", "", "stop", id="the only one never gets a yes"),
        pytest.param(0, 3, "0", "", "ask", id="unless others come"),
        pytest.param(2, 3, "012", "?", "ask", id="a voter without a number"),
    ],
)
def test_the_next_step(own: int, wanted: int, healthy: str, down: str, step: str) -> None:
    voters = [HOOK["Voter"](f"r-1-server-{each}", each in healthy) for each in healthy + down]
    assert HOOK["next_step"](f"r-1-server-{own}", wanted, voters) == step


@pytest.mark.parametrize(
    ("status", "dns_error", "wanted"),
    [
        (404, None, 0),
        (401, socket.EAI_NONAME, 0),
        (403, socket.EAI_NONAME, 0),
        (401, None, None),
        (401, socket.EAI_AGAIN, None),
        (503, socket.EAI_NONAME, None),
    ],
)
def test_a_refusal_alone_is_not_the_end_of_the_release(
    monkeypatch: pytest.MonkeyPatch, status: int, dns_error: int | None, wanted: int | None
) -> None:
    error = dns_error and socket.gaierror(dns_error, "")
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=error))
    assert HOOK["workload_in"](status, b"", "service") == (
        None if wanted is None else (wanted, False)
    )


OLD_PODS = {"currentRevision": "a", "updateRevision": "b"}


@pytest.mark.parametrize(
    ("kind", "status", "is_restart"),
    [
        pytest.param("DaemonSet", {"updatedNumberScheduled": 3}, False, id="a deleted node"),
        pytest.param("DaemonSet", {"updatedNumberScheduled": 2}, True, id="an update of clients"),
        pytest.param("StatefulSet", {}, False, id="a drained node"),
        pytest.param("StatefulSet", OLD_PODS, True, id="an update of servers"),
        pytest.param("StatefulSet", {"observedGeneration": 1}, True, id="the status lags"),
        pytest.param("Deployment", {"observedGeneration": 1}, False, id="the name changes"),
    ],
)
def test_only_an_update_is_a_restart(
    kind: str, status: dict[str, object], is_restart: bool
) -> None:
    found = {
        "kind": kind,
        "metadata": {"generation": 2},
        "spec": {"replicas": 3},
        "status": {"observedGeneration": 2, "desiredNumberScheduled": 3, **status},
    }
    assert HOOK["workload_in"](200, json.dumps(found).encode(), "service") == (3, is_restart)
