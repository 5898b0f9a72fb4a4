"""Counts the instances of the service `web` that real agents return."""

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import dns.exception
import dns.message
import dns.query
import dns.rcode

from registry.client import AgentUnreachable, ApiError
from registry.testing.process import AgentProcess, wait_until

Count = Callable[[AgentProcess], int | None]


def read(agent: AgentProcess, path: str, **parameters: bool) -> Any:
    """Return None if there is no answer."""
    with suppress(AgentUnreachable, ApiError):
        return agent.client.get(f"/v1/{path}", parameters).json()
    return None


def over_http(agent: AgentProcess) -> int | None:
    found = read(agent, "health/service/web", passing=True)
    return None if found is None else len(found)


def over_dns(agent: AgentProcess) -> int | None:
    with suppress(OSError, EOFError, dns.exception.Timeout):
        question = dns.message.make_query("web.service.consul", "A")
        answer = dns.query.tcp(question, agent.address, 5, agent.ports["dns"])
        if answer.rcode() != dns.rcode.SERVFAIL:
            return sum(map(len, answer.answer))
    return None


@contextmanager
def always(expected: int, agents: Sequence[AgentProcess], *counts: Count) -> Iterator[None]:
    """Within the block, each answer of each agent has this number of instances."""
    ended = threading.Event()
    seen = set()
    wanted = {(agent.name, count.__name__, expected) for agent in agents for count in counts}

    def ask(agent: AgentProcess) -> None:
        while not ended.wait(0.1):
            seen.update([(agent.name, count.__name__, count(agent)) for count in counts])

    wait_until(lambda: all(c(a) == expected for a in agents for c in counts), "all instances")
    with ThreadPoolExecutor(len(agents)) as threads:
        asking = threads.map(ask, agents)
        try:
            yield
            seen.difference_update(wanted)
            wait_until(lambda: wanted <= seen, lambda: f"answers at the end: {seen}")
        finally:
            ended.set()
        list(asking)
    assert {each for each in seen if each[2] is not None} == wanted, seen
