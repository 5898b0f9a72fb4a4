"""A second judge of histories: Porcupine, a linearizability checker that others wrote.

https://github.com/anishathalye/porcupine does the search. `main.go` gives it a model of keys, locks
and sessions.
"""

import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from support.loads.linearizability import NEVER, Call, Operation, Step
from support.platforms.client_packages import GO_FLAGS, install, need

#: "Unknown" means that the search timed out. It proves nothing.
Verdict = Literal["Ok", "Illegal", "Unknown"]


class Porcupine:
    """Builds the program, or skips the test if Go is missing."""

    def __init__(self) -> None:
        sources = [Path(__file__).with_name(name) for name in ("go.mod", "go.sum", "main.go")]
        command = [need("go"), "build", *GO_FLAGS, "-o", "judge", "."]
        self._program = install("porcupine", "*", command, shared=sources) / "judge"

    def judge(
        self, histories: Mapping[str, Sequence[Call]], *, seconds: float = 120
    ) -> dict[str, Verdict]:
        """Return the verdict on each history. The search in each may take `seconds`."""
        done = subprocess.run(
            [self._program, f"-timeout={seconds}s"],
            input=msgspec.json.encode(histories),
            stdout=subprocess.PIPE,
            check=True,
        )
        return msgspec.json.decode(done.stdout, type=dict[str, Verdict])


def register_calls(history: Sequence[Operation]) -> list[Call]:
    """Return the reads and writes of one key as calls.

    Values are unique, so the reads settle each write with an unknown outcome. If a read returned
    its value, the write took effect, at any time after its start. Otherwise it is left out, because
    it may come last in any order. That changes no verdict, and shortens the search.
    """
    read = {each.value for each in history if not each.is_write}
    kept = (each for each in history if each.end != NEVER or each.value in read)
    return [Call((_step(each),), each.start, min(each.end, NEVER - 1)) for each in kept]


def _step(operation: Operation) -> Step:
    if operation.value is None:
        return Step("expect")
    if operation.is_write:
        return Step("set", value=operation.value)
    return Step("expect", content=(operation.value, ""))
