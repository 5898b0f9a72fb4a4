"""A target that is down makes a plugin's check critical, and is no failure of the plugin."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import pytest

from registry.hooks import CheckResult
from registry.testing.process import wait_until
from registry.testing.pytest_plugin import StartAgent
from support.plugins.kinds import Kinds


class Refused:
    async def run(self) -> CheckResult:
        raise ConnectionRefusedError("no answer from db://ada:s3cret@db")


class DriverError(Exception):
    """Libraries have errors of their own."""


class Blocking:
    def run(self) -> CheckResult:
        raise DriverError("the database is starting")


class Silent:
    async def run(self) -> CheckResult:
        await asyncio.Event().wait()
        raise AssertionError


class Disconnected(Silent):
    async def follow(self, report: Callable[[CheckResult], None]) -> None:
        raise ConnectionResetError("the stream has ended")


class Wrong:
    async def run(self) -> str:
        return "passing"


@pytest.mark.parametrize(
    ("runner", "output", "is_failure"),
    [
        (Refused, "ConnectionRefusedError: no answer from db://", False),
        (Blocking, "DriverError: the database is starting", False),
        (Silent, "Timed out (200ms) running check", False),
        (Disconnected, "ConnectionResetError: the stream has ended", False),
        (Wrong, "plugin mine failed in registry_check_types: returned str", True),
    ],
    ids=["refused", "error of a library", "no answer", "lost stream", "wrong result"],
)
@patch("registry.agent.checks.scheduler.FIRST_RUN_S", (0, 0))
def test_only_a_wrong_result_is_a_failure_of_the_plugin(
    registry_agent: StartAgent,
    caplog: pytest.LogCaptureFixture,
    runner: type,
    output: str,
    is_failure: bool,
) -> None:
    agent = registry_agent({"mine": Kinds(lambda definition: runner())})
    definition = {"Name": "db", "Interval": "1s", "Timeout": "200ms", "mine": {}}
    agent.client.put("/v1/agent/check/register", json_body=definition)

    def check() -> Any:
        return agent.client.get("/v1/agent/checks").json()["db"]

    wait_until(lambda: output in check()["Output"], lambda: f"{output!r} in {check()}")
    assert check()["Status"] == "critical"
    assert "s3cret" not in check()["Output"]
    errors = [record for record in caplog.records if record.levelno >= logging.ERROR]
    assert bool(errors) == is_failure, errors
    assert bool(agent.report("mine")["ErrorCount"]) == is_failure
