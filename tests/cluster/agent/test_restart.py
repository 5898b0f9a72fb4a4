"""Measure how long a restart of an agent interrupts its clients."""

import http.client
import signal
import socket
import threading
import time
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from registry.testing.process import AgentProcess, wait_until
from support.runs.campaign import assert_in_time

pytestmark = [pytest.mark.campaign, pytest.mark.fresh_interpreter]

#: On an idle machine, clients wait 0.4 s, and connections are refused for 0.2 s of that.
OUTAGE_MAX_S = 1.2
#: The port must open long before the first response, even if other work slows down both.
REFUSED_SHARE_MAX = 0.7


class Outage(NamedTuple):
    """Seconds between two responses, and from the first to the last refused connection."""

    unanswered_s: float
    refused_s: float


def test_a_restart_interrupts_clients_only_briefly(tmp_path: Path) -> None:
    """A client waits in a blocking query during the restart, as most clients do."""
    with AgentProcess(tmp_path) as agent:
        agent.client.kv_put("a", b"1")
        index = agent.client.get("/v1/kv/a").index
        with socket.create_connection((agent.address, agent.ports["http"])) as waiting:
            waiting.sendall(f"GET /v1/kv/a?index={index} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
            outage = _outage(agent)
    print("\nrestart:", outage)
    assert_in_time(outage.unanswered_s, OUTAGE_MAX_S, "no response")
    assert_in_time(outage.refused_s, REFUSED_SHARE_MAX * outage.unanswered_s, "a closed port")


def _outage(agent: AgentProcess) -> Outage:
    """Restart the agent, as a supervisor does, while a client sends requests continuously."""
    answered = [time.monotonic()]
    refused: list[float] = []
    is_over = threading.Event()

    def ask() -> None:
        while not is_over.is_set():
            connection = http.client.HTTPConnection(agent.address, agent.ports["http"], timeout=5)
            try:
                connection.request("GET", "/v1/kv/a?raw")
                if connection.getresponse().read() == b"1":
                    answered.append(time.monotonic())
            except ConnectionRefusedError:
                refused.append(time.monotonic())
                is_over.wait(0.005)
            except OSError, http.client.HTTPException:
                is_over.wait(0.005)
            finally:
                connection.close()

    client = threading.Thread(target=ask)
    client.start()
    try:
        wait_until(lambda: len(answered) > 5, "it is served")
        assert agent.process is not None
        agent.process.send_signal(signal.SIGTERM)
        assert agent.process.wait(20) == 0
        before = len(answered)
        agent.start()
        wait_until(lambda: len(answered) > before + 5, "it is served again")
    finally:
        is_over.set()
        client.join()
    unanswered_s = max(after - before for before, after in pairwise(answered))
    return Outage(unanswered_s, refused[-1] - refused[0])
