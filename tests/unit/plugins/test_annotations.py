"""A plugin may annotate with names that only type checkers import."""

from registry.testing.process import wait_until

PLUGIN = """
from typing import TYPE_CHECKING

from registry import hooks
from registry.hooks import hookimpl

if TYPE_CHECKING:
    from registry.hooks import CheckDefinition, CheckResult, CheckTarget, CheckType


class Runner:
    def __init__(self, settings: object, definition: CheckDefinition) -> None:
        pass

    def run(self, target: CheckTarget) -> CheckResult:
        return hooks.CheckResult("passing", f"port {target.port}")


class Hooks:
    @staticmethod
    @hookimpl
    def registry_check_types() -> list[CheckType]:
        return [hooks.CheckType(key="mine", type_name="mine", settings=object, create=Runner)]
"""


def test_names_under_type_checking_are_never_evaluated(registry_agent):
    names = {"__name__": "mine"}
    exec(PLUGIN, names)
    service = {"name": "db", "port": 5, "check": {"interval": "1s", "mine": {}}}
    agent = registry_agent({"mine": names["Hooks"]}, config={"services": [service]})

    def output():
        return agent.client.get("/v1/agent/checks").json()["service:db"]["Output"]

    wait_until(lambda: output() == "port 5", output)
    assert not agent.report("mine")["ErrorCount"]
