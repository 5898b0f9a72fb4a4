"""No iteration of an agent's event loop reads or writes many rows of the store.

Computing takes no virtual time, so rows are the measure of work. Counting them is slow, and proves
nothing with a small state. So only the drill `big_tree` has this check.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from registry.server import long_reads
from registry.storage.memory import _Pages
from simulation.cluster.cluster import Cluster
from simulation.cluster.store import SimulatedStore
from simulation.world.process import Process, running

#: The time of one row, for the code that limits its own time on the event loop.
_ROW_S = 10e-6

#: The first slice of a read has 300 rows, and the deletion of a tree looks at 513.
ITERATION_ROWS_MAX = 2000


class _RowMeter:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._is_exempt = False
        self._iteration_s = 0.0  # each iteration has its own virtual time
        self._iteration_rows = self._rows = 0

    def clock(self) -> float:
        return self._rows * _ROW_S

    def _count(self) -> None:
        cluster = self._cluster
        process = running.process
        if self._is_exempt or process is None or process is cluster.tester:
            return
        if self._iteration_s != cluster.scheduler.now_s:
            self._iteration_s = cluster.scheduler.now_s
            self._iteration_rows = 0
        self._rows += 1
        self._iteration_rows += 1
        if self._iteration_rows > ITERATION_ROWS_MAX:
            cluster.fail(
                "long iteration", f"{process.host.name} touches over {ITERATION_ROWS_MAX} rows"
            )

    def one_row(self, method: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*arguments: Any) -> Any:
            self._count()
            return method(*arguments)

        return counted

    def each_row(self, scan: Callable[..., Any]) -> Callable[..., Any]:
        counted = self.one_row(lambda row: row)
        return lambda *arguments: map(counted, scan(*arguments))

    def given_rows(self, stage: Callable[..., Any]) -> Callable[..., Any]:
        return lambda store, rows: stage(store, self.each_row(iter)(rows))

    def no_rows(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def exempt(*arguments: Any) -> Any:
            before, self._is_exempt = self._is_exempt, True
            try:
                return function(*arguments)
            finally:
                self._is_exempt = before

        return exempt

    def no_rows_in_job(self, submit: Callable[..., Any]) -> Callable[..., Any]:
        return lambda process, thread, job, *rest: submit(process, thread, self.no_rows(job), *rest)


@contextmanager
def short_iterations(cluster: Cluster) -> Iterator[None]:
    """No agent may start within this block: a start loads the whole simulated store."""
    meter = _RowMeter(cluster)
    wrappers = (
        *((_Pages, name, meter.one_row) for name in ("get", "put", "delete")),
        (_Pages, "scan", meter.each_row),
        (SimulatedStore, "stage", meter.given_rows),
        (Process, "submit", meter.no_rows_in_job),
        # Only the model copies rows here. A real engine flushes or exchanges files.
        *((SimulatedStore, name, meter.no_rows) for name in ("sync", "replace")),
    )
    clocks = SimpleNamespace(perf_counter=meter.clock, thread_time=meter.clock)
    with ExitStack() as stack:
        stack.enter_context(patch.object(long_reads, "time", clocks))
        for owner, name, wrap in wrappers:
            stack.enter_context(patch.object(owner, name, wrap(getattr(owner, name))))
        yield
