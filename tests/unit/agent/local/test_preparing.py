"""Validating checks, and creating their runners."""

import logging
from typing import Any

import pytest
from msgspec.structs import replace

from registry.agent.local.state import LocalState
from registry.config.definition_rules import DefinitionRefused
from registry.config.values import AgentConfig
from registry.errors import ConfigError
from registry.hooks import CheckResult, CheckType
from registry.values.definitions import CheckDefinition
from support.agents.local_agent import KINDS, SECOND, running, service, state_of
from support.timing.manual_clock import ManualClock


def script(check_id: str, **fields: Any) -> CheckDefinition:
    return CheckDefinition(
        id=check_id, name=check_id, args=("true",), interval_ns=10 * SECOND, **fields
    )


@pytest.mark.parametrize(
    ("settings", "source", "text"),
    [
        (AgentConfig(), "file", "Scripts are disabled on this agent; to enable, configure"),
        (AgentConfig(), "api", "Scripts are disabled on this agent from remote calls"),
        (AgentConfig(enable_local_script_checks=True), "api", "from remote calls; to enable"),
        (AgentConfig(enable_local_script_checks=True), "file", ""),
        (AgentConfig(enable_script_checks=True, enable_local_script_checks=True), "api", ""),
    ],
)
async def test_scripts_need_permission(
    clock: ManualClock, settings: AgentConfig, source: str, text: str
) -> None:
    local = LocalState(settings, KINDS.get, clock=clock)
    check = script("c")
    web = service("web", script("c"))
    is_api = source == "api"
    refusal = DefinitionRefused if is_api else ConfigError
    if not text:
        await (local.add_check(check) if is_api else local.start([], [check]))
        assert local.checks["c"].type_name == "script"
        return
    with pytest.raises(refusal, match=text):
        await (local.add_check(check) if is_api else local.start([], [check]))
    with pytest.raises(refusal, match=text):
        await (local.add_service(web) if is_api else local.start([web]))
    assert (dict(local.services), dict(local.checks)) == ({}, {})


async def test_check_types_come_from_the_hook(clock: ManualClock) -> None:
    class Runner:
        async def run(self) -> CheckResult:
            return CheckResult("passing", "checked")

    def create(settings: object, definition: CheckDefinition) -> Runner:
        if settings == {"bad": True}:
            raise ValueError("bad is not good")
        return Runner()

    kinds = {"mine": CheckType(key="mine", type_name="my-type", settings=object, create=create)}
    local = LocalState(AgentConfig(), kinds.get, clock=clock)
    check = CheckDefinition(id="c", name="c", plugin_type="mine", interval_ns=SECOND)
    await local.add_check(check)
    async with running(local):
        await clock.advance(2)
    assert local.checks["c"].type_name == "my-type"
    assert state_of(local, "c") == ("passing", "checked")
    with pytest.raises(DefinitionRefused, match="Check is not valid: bad is not good"):
        await local.add_check(replace(check, plugin_settings={"bad": True}))
    with pytest.raises(DefinitionRefused, match='there is no check type "other"'):
        await local.add_check(replace(check, plugin_type="other"))
    assert local.checks["c"].definition == check


async def test_short_times_are_raised_with_a_warning(
    local: LocalState, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING, "registry.agent"):
        await local.add_check(
            CheckDefinition(
                id="c",
                name="c",
                tcp="h:1",
                interval_ns=1,
                deregister_critical_service_after_ns=SECOND,
            )
        )
    definition = local.checks["c"].definition
    assert definition.interval_ns == SECOND
    assert definition.deregister_critical_service_after_ns == 60 * SECOND
    assert len(caplog.records) == 2
