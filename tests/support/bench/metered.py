"""The command `registry`, with a meter for the lag of its event loop.

The meter does nothing until the process receives `SWITCH`. Then a timer runs on the loop and notes
how late it is. The next signal stops the timer and writes the notes to `FILE_NAME` in the working
directory. This module imports little, so that the agent's start and memory stay as they are.
"""

from __future__ import annotations

import os
import runpy
import signal
import time

SWITCH = signal.SIGVTALRM  # the agent has no use for this signal
FILE_NAME = "lag.json"

#: A stall can look shorter by this time at most, since it may begin before the timer is due.
INTERVAL_S = 0.002


class LagMeter:
    """Measures the running loop from now until `stop`."""

    def __init__(self) -> None:
        import asyncio

        self._loop = asyncio.get_running_loop()
        self._statistics = os.open("/proc/thread-self/schedstat", os.O_RDONLY)
        self._late_ms: list[float] = []
        self._own_ms: list[float] = []
        self._began_s = self._ticked_s = time.perf_counter()
        self._queued_ms = self._waited_for_processor_ms()
        self._timer = self._loop.call_later(INTERVAL_S, self._tick)

    def stop(self) -> dict[str, object]:
        """Return the fields of a `support.bench.lag.LagTrace`."""
        self._timer.cancel()
        self._note()  # a stall may end just now
        os.close(self._statistics)
        duration_ms = (self._ticked_s - self._began_s) * 1000
        return {"duration_ms": duration_ms, "late_ms": self._late_ms, "own_ms": self._own_ms}

    def _tick(self) -> None:
        self._note()
        self._timer = self._loop.call_later(INTERVAL_S, self._tick)

    def _note(self) -> None:
        now_s, queued_ms = time.perf_counter(), self._waited_for_processor_ms()
        late_ms = max(0.0, now_s - self._ticked_s - INTERVAL_S) * 1000
        self._late_ms.append(late_ms)
        self._own_ms.append(max(0.0, late_ms - (queued_ms - self._queued_ms)))
        self._ticked_s, self._queued_ms = now_s, queued_ms

    def _waited_for_processor_ms(self) -> float:
        return int(os.pread(self._statistics, 100, 0).split()[1]) / 1e6


def main() -> None:
    running: list[LagMeter] = []

    def switch() -> None:
        import json

        notes = None
        if running:
            notes = running.pop().stop()
        else:
            running.append(LagMeter())
        # The file appears complete, and acknowledges each signal.
        with open(FILE_NAME + ".new", "w") as file:
            json.dump(notes, file)
        os.rename(file.name, FILE_NAME)

    def on_signal(number: int, frame: object) -> None:
        import asyncio

        asyncio.get_running_loop().call_soon_threadsafe(switch)

    signal.signal(SWITCH, on_signal)
    runpy.run_module("registry", run_name="__main__")


if __name__ == "__main__":
    main()
