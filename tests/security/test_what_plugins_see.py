"""A plugin sees only what the agent would accept, and no caller steers a file's check."""

import json
from pathlib import Path
from typing import Any

import pytest

from registry.errors import RegistryError
from registry.hooks import CheckResult, CheckTarget, CheckType, ServiceTransform, hookimpl
from registry.plugin_api import Rule
from support.access.guarded import ACL, ROOT, Guarded, guarded_agent
from support.plugins.acting_plugin import ActingPlugin
from support.timing.waiting import until

REGISTER = "PUT agent/service/register"
LOGIN = {"Name": "login", "login": "password", "Interval": "1s"}
PING = {"Name": "ping", "ping": "hello", "Interval": "1s"}
SCRIPT = {"Args": ["true"], "Interval": "1h"}
DB = {"name": "db", "address": "192.0.2.1", "port": 5432}
IMPOSTOR = {"Name": "db", "Address": "192.0.2.66", "Port": 66}


class ForAnyCaller(CheckType[str], frozen=True):
    allows_any_caller = True


class Runner:
    async def run(self) -> CheckResult:
        return CheckResult("passing")


class Witness:
    """Records what its transform and its two check types are given."""

    def __init__(self, *, has_transform: bool = True) -> None:
        self._has_transform = has_transform
        self.seen: list[object] = []

    def _create(self, settings: str, definition: object) -> Runner:
        self.seen.append(settings)
        return Runner()

    def _transform(self, service: dict[str, Any], source: str) -> dict[str, Any]:
        self.seen.append(service)
        return service | {"Name": service.get("Meta", {}).get("rename", service["Name"])}

    @hookimpl
    def registry_check_types(self) -> list[CheckType[str]]:
        return [
            CheckType(key="login", type_name="login", settings=str, create=self._create),
            ForAnyCaller(key="ping", type_name="ping", settings=str, create=self._create),
        ]

    @hookimpl
    def registry_service_transforms(self) -> list[ServiceTransform]:
        transform = ServiceTransform(name="witness", transform=self._transform)
        return [transform] if self._has_transform else []


#: What a caller who may write only `web` must not register, with the status of the refusal.
REFUSED: list[tuple[dict[str, Any], int]] = [
    ({"Name": "db", "Check": PING}, 403),
    ({"Name": "db", "Meta": {"rename": "web"}}, 403),
    ({"Name": "web", "ID": "db", "Check": PING}, 403),
    ({"Name": "web", "Check": PING | {"CheckID": "service:db"}}, 403),
    ({"Name": "web", "Check": LOGIN}, 500),
    ({"Name": "web", "Checks": [PING, LOGIN]}, 500),
    ({"Name": "web", "Checks": [PING, SCRIPT]}, 500),
]


@pytest.mark.parametrize("has_transform", [True, False])
async def test_a_refused_registration_reaches_no_plugin(has_transform: bool) -> None:
    plugin = Witness(has_transform=has_transform)
    acting = ActingPlugin(Rule("service", "write", "web"))
    service = DB | {"check": {"ttl": "1h"}}
    async with guarded_agent({"witness": plugin, "acting": acting}, service=service) as agent:
        token = await agent.token(service="=web:write")
        api = await acting.api()
        plugin.seen.clear()
        assert await agent.status(REGISTER, "", {"Name": "web", "Check": PING}) == 403
        assert await agent.status("PUT agent/check/register", token, PING) == 403
        for body, status in REFUSED:
            assert await agent.status(REGISTER, token, body) == status, body
            with pytest.raises(RegistryError):
                await api.agent.register(body)
            assert plugin.seen == [], body

        await agent.ok(REGISTER, token, {"Name": "web", "Check": PING})
        assert len(plugin.seen) == 1 + has_transform


async def test_the_token_must_allow_the_result_of_a_transform_too() -> None:
    async with guarded_agent({"witness": Witness()}) as agent:
        body = {"Name": "web", "Meta": {"rename": "db"}}
        assert await agent.status(REGISTER, await agent.token(service="=web:write"), body) == 403
        await agent.ok(REGISTER, ROOT, body)
        assert list(await agent.ok("GET agent/services")) == ["db"]


async def test_observe_mode_shows_no_script_to_a_transform() -> None:
    plugin = Witness()
    config: dict[str, Any] = {"acl": ACL | {"mode": "observe"}, "enable_script_checks": True}
    async with guarded_agent({"witness": plugin}, **config) as agent:
        assert await agent.status(REGISTER, "", {"Name": "web", "Check": LOGIN}) == 403
        assert plugin.seen == []
        await agent.ok(REGISTER, "", {"Name": "web"})


class Logins:
    """The check type "login", which records the target of each run."""

    def __init__(self) -> None:
        self.targets: list[tuple[str, int]] = []

    async def run(self, *, target: CheckTarget) -> CheckResult:
        self.targets.append((target.address, target.port))
        return CheckResult("passing")

    async def next_target(self) -> tuple[str, int]:
        """Return the target of a run that began after this call."""
        count = len(self.targets) + 1  # one run may have begun already
        await until(lambda: len(self.targets) > count, "two more runs")
        return self.targets[-1]

    @hookimpl
    def registry_check_types(self) -> list[CheckType[str]]:
        return [ForAnyCaller(key="login", type_name="login", settings=str, create=lambda *_: self)]


async def deploy(agent: Guarded, **definitions: object) -> None:
    (agent.agent.config_dir / "db.json").write_text(json.dumps(definitions))
    await agent.ok("PUT agent/reload")


@pytest.mark.parametrize(
    "definitions",
    [{"service": DB | {"check": LOGIN}}, {"service": DB, "check": LOGIN | {"service_id": "DB"}}],
    ids=["in the service", "separate"],
)
async def test_a_check_from_a_file_goes_to_the_address_in_the_file(
    definitions: dict[str, Any],
) -> None:
    plugin = Logins()
    async with guarded_agent({"logins": plugin}, auto_reload_config=False) as agent:
        token = await agent.token(service="=db:write")
        await deploy(agent, **definitions)
        await agent.ok(REGISTER, token, IMPOSTOR)
        await plugin.next_target()
        await agent.ok("PUT agent/service/deregister/db", token)
        await agent.ok(REGISTER, token, IMPOSTOR | {"ID": "Db"})
        await deploy(agent, **definitions)
        await agent.ok(REGISTER, token, IMPOSTOR)
        await plugin.next_target()
        assert set(plugin.targets) == {("192.0.2.1", 5432)}

        await deploy(agent, **definitions | {"service": definitions["service"] | {"port": 1}})
        assert await plugin.next_target() == ("192.0.2.1", 1)


async def test_without_a_service_in_a_file_it_goes_to_the_node(tmp_path: Path) -> None:
    plugin = Logins()
    check = LOGIN | {"service_id": "db"}
    options: dict[str, Any] = {
        "arguments": ("-server", "-bootstrap"),
        "data_dir": tmp_path,
        "acl": {},
        "auto_reload_config": False,
    }
    async with guarded_agent({"logins": plugin}, **options) as agent:
        await deploy(agent, service=DB, check=check)
        await agent.ok(REGISTER, body=IMPOSTOR)
        await deploy(agent, check=check)
        assert await plugin.next_target() == ("127.0.0.1", 0)
    async with guarded_agent({"logins": plugin}, check=check, **options) as agent:
        assert (await agent.ok("GET agent/service/db"))["Port"] == 66
        assert await plugin.next_target() == ("127.0.0.1", 0)
    async with guarded_agent({"logins": plugin}, check=check, service=DB, **options):
        assert await plugin.next_target() == ("192.0.2.1", 5432)
    assert ("192.0.2.66", 66) not in plugin.targets


async def test_a_check_that_a_caller_registered_follows_its_service() -> None:
    plugin = Logins()
    async with guarded_agent({"logins": plugin}, service=DB) as agent:
        await agent.ok("PUT agent/check/register", body=LOGIN | {"ServiceID": "db"})
        await agent.ok(REGISTER, body=IMPOSTOR)
        assert await plugin.next_target() == ("192.0.2.66", 66)
