"""Which files of the product a request and a service file pass, traced on a running agent.

    python tests/support/journeys.py

A file counts if one of its functions is called each time. That leaves out what the agent does on
its own now and then. A service file takes so long that the timers of gossip and consensus always
fire, so functions that an idle agent calls all the time count only if a write calls them too.
"""

from __future__ import annotations

import gc
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import registry
from registry.state.catalog.records import instances_of
from registry.state.machine import StateMachine
from registry.testing.agent_thread import AgentThread, agent_thread

_PRODUCT = Path(registry.__file__).parent
_TIMES = 8
#: So many that at least one falls between two heartbeats.
_WRITES = 100
_LIMIT_S = 10.0
#: Longer than the intervals of gossip and consensus in a development agent.
_IDLE_S = 0.25

#: The file and the name of a function.
_Function = tuple[str, str]


class _Tracer:
    """Collects the functions that the threads of the agent call."""

    def __init__(self) -> None:
        self._called: set[_Function] = set()

    def __call__(self, frame: FrameType, event: str, _: Any) -> None:
        if event == "call":
            self._called.add((frame.f_code.co_filename, frame.f_code.co_qualname))

    def always_called(self, steps: Iterable[Callable[[], None]]) -> set[_Function]:
        """Run the steps, and return the functions that were called during each of them."""
        found = []
        for step in steps:
            self._called.clear()
            step()
            found.append(self._called.copy())
        return set.intersection(*found)


@contextmanager
def _traced_agent() -> Iterator[tuple[AgentThread, _Tracer]]:
    tracer = _Tracer()
    threading.setprofile(tracer)
    try:
        with agent_thread() as agent:
            threading.setprofile(None)
            yield agent, tracer
    finally:
        threading.setprofile(None)


def _files(functions: set[_Function]) -> list[str]:
    paths = (Path(file) for file, _ in functions)
    passed = {path.relative_to(_PRODUCT) for path in paths if path.is_relative_to(_PRODUCT)}
    return sorted(str(path) for path in passed if path.parts[0] != "testing")


def trace_journeys() -> dict[str, list[str]]:
    """The files that `PUT /v1/kv/foo` passes, and those that a new service file passes."""
    with _traced_agent() as (agent, tracer):

        def write_key() -> None:
            # Always another value: writing the same one again changes nothing, on a shorter way.
            # A write without any parameter would not be parsed again, which is shorter too.
            agent.client.put("/v1/kv/foo?parsed", body=b"%d" % time.monotonic_ns())

        # Looked at from this thread, which is not traced: a request would add its own files.
        machine = next(each for each in gc.get_objects() if isinstance(each, StateMachine))

        def add_service(number: int) -> None:
            name = f"service-{number}"
            agent.write_config(f"{name}.json", {"service": {"name": name, "port": 80}})
            ends_s = time.monotonic() + _LIMIT_S
            while not any(instances_of(machine.reader, name)):
                assert time.monotonic() < ends_s, f"{name} is not in the catalog"
                time.sleep(0.01)

        write_key()  # what only the first request does is no part of the journey
        write = tracer.always_called([write_key] * _WRITES)
        service = tracer.always_called(partial(add_service, at) for at in range(_TIMES))
        timers = tracer.always_called([partial(time.sleep, _IDLE_S)] * _TIMES) - write
        return {"PUT /v1/kv/foo": _files(write), "a service file": _files(service - timers)}


def main() -> None:
    for name, files in trace_journeys().items():
        print(f"{name}: {len(files)} files", *files, sep="\n  ")


if __name__ == "__main__":
    main()
