"""HTTP load by the program wrk."""

from __future__ import annotations

import re
import signal
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import dataclass

CONNECTIONS = 64

_REPORT = '\ndone = function(summary, latency) print("Slowest: " .. latency.max) end'


@dataclass(frozen=True, slots=True)
class WrkReport:
    rate: float  # requests per second
    slowest_ms: float


def run_wrk(
    url: str,
    seconds: int,
    script: str = "",
    connections: int = CONNECTIONS,
    *,
    during: Callable[[], object] | None = None,
) -> WrkReport:
    """Send requests for this time. Raises RuntimeError if any request fails.

    `script` is Lua code that makes the requests. With `during`, the load ends when it returns.
    """
    command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s"]
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as file:
        file.write(script + _REPORT)
        file.flush()
        with subprocess.Popen(
            [*command, "-s", file.name, url],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            if during is not None:
                try:
                    during()
                finally:
                    process.send_signal(signal.SIGINT)
            printed, complaints = process.communicate()
    found = re.search(r"Requests/sec:\s+([\d.]+)", printed)
    rate = float(found[1]) if found else 0.0
    # After a mistake in the script, wrk complains and then sends plain requests.
    if complaints or not rate or "Non-2xx" in printed or "Socket errors" in printed:
        raise RuntimeError(f"errors under load:\n{complaints}{printed}")
    return WrkReport(rate, float(printed.rpartition("Slowest: ")[2]) / 1000)
