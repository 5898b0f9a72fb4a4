"""Runs commands in the test's process. A process of their own would cost a third of a second."""

import io
import os
from contextlib import redirect_stderr, redirect_stdout
from typing import Protocol
from unittest import mock

from registry.cli.main import main


class HasAddress(Protocol):
    @property
    def http_address(self) -> str: ...


def command(agent: HasAddress, *words: str, status: int = 0) -> str:
    """Return the output of `registry WORDS` against this agent, standard error last.

    Raises AssertionError if the command exits with another status. Use `AgentProcess.run` for
    commands that run at the same time, or that start a program.
    """
    out, err = (io.TextIOWrapper(io.BytesIO(), newline="") for _ in range(2))
    address = {"REGISTRY_HTTP_ADDR": agent.http_address}
    with mock.patch.dict(os.environ, address), redirect_stdout(out), redirect_stderr(err):
        found = main(words)
    out.seek(0)
    err.seek(0)
    printed = out.read() + err.read()
    assert found == status, printed
    return printed
