"""Whatever a plugin's function raises is that call's failure, under its own name. So is a result
of the wrong type.

The functions come from the hook specifications, so the test fails until a new one is covered.
"""

import asyncio
import concurrent.futures
import dataclasses
import inspect
import logging
import sys
from collections import UserDict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec
import pytest
import rocksdict

from registry import hooks
from registry.errors import Corrupt, NotLeader, PermissionDenied, PluginError
from registry.plugin_api import RelayedRequest
from registry.plugins import Plugins
from registry.plugins.dry_run import try_out
from registry.testing.in_process import agent_in_process
from support.access.guarded import Guarded, guarded_agent
from support.plugins.failing import FIRST_BYTE, all_functions, failing_plugin, name_of, plugin_with
from support.plugins.kinds import Kinds
from support.timing.waiting import until


class Unprintable(Exception):
    def __str__(self) -> str:
        raise SystemExit


class Empty(Exception):
    def __len__(self) -> int:
        return 0


@dataclasses.dataclass(frozen=True)
class Immutable(Exception):
    code: int = 1


def panic_in_rust() -> Any:
    rocksdict.Options().set_wal_dir("a\0b")


ERRORS: dict[str, Callable[[], BaseException]] = {
    "KeyError": partial(KeyError, "a"),
    "OSError": partial(OSError, "caf\udce9\0"),
    "TimeoutError": TimeoutError,
    "BaseException": BaseException,
    "PanicException": panic_in_rust,
    "SystemExit": SystemExit,
    "KeyboardInterrupt": KeyboardInterrupt,
    "GeneratorExit": GeneratorExit,
    "StopIteration": StopIteration,
    "StopAsyncIteration": StopAsyncIteration,
    "CancelledError": asyncio.CancelledError,
    "CancelledError of a thread pool": concurrent.futures.CancelledError,
    "BaseExceptionGroup": partial(BaseExceptionGroup, "several", [SystemExit(), KeyError()]),
    "Unprintable": Unprintable,
    "Empty": Empty,
    "Immutable": Immutable,
    # The agent's own errors, at which it would stop, forward a request, or blame a client.
    "Corrupt": partial(Corrupt, "a"),
    "NotLeader": partial(NotLeader, "a"),
    "PermissionDenied": PermissionDenied,
}

#: Storage and log engines are trusted like the core, and their failure may stop a server. A
#: command runs in its own process. `TargetRunner.run` is `CheckRunner.run` with an argument.
EXEMPT = (
    "StorageEngine.",
    "Store.",
    "LogEngine.",
    "ExternalLog.",
    "CliCommand.run",
    "TargetRunner.",
)
FUNCTIONS = [each for each in all_functions() if not each.startswith(EXEMPT)]

#: The errors with which these functions answer their callers, according to their hooks.
ANSWERS = {
    "HttpRoute.endpoint": ("Corrupt", "NotLeader", "PermissionDenied"),
    "HttpRoute.async_endpoint": ("Corrupt", "NotLeader", "PermissionDenied"),
    "ServerProtocol.serve": ("PermissionDenied", "TimeoutError"),
}


@pytest.fixture(autouse=True)
def _without_tracebacks(caplog: pytest.LogCaptureFixture) -> None:
    """pytest-xdist cannot pass on a log that has the surrogate of the `OSError`."""
    caplog.set_level(logging.CRITICAL, "registry")


async def register_check(agent: Guarded, name: str) -> None:
    await agent.send("PUT agent/check/register", body={"Name": name, "Interval": "1s", name: {}})


async def load(agent: Guarded, name: str, content: object, suffix: str = "json") -> None:
    """Reload with a further file, and remove it again if that fails."""
    agent.agent.write_config(f"{name}.{suffix}", content)
    if await agent.status("PUT agent/reload") != 200:
        (agent.agent.config_dir / f"{name}.{suffix}").unlink()


async def add_watch(agent: Guarded, name: str) -> None:
    await load(agent, name, {"watches": [{"type": "nodes", name: {}}]})


async def change_settings(agent: Guarded, name: str) -> None:
    await load(agent, name, {"plugins": {"settings": {name: {"value": 1}}}})


async def log_in(agent: Guarded, name: str) -> None:
    await agent.send("PUT acl/auth-method", body={"Name": name, "Type": name, "Config": {}})
    await agent.send("POST acl/login", "", {"AuthMethod": name, "BearerToken": "a"})


async def connect(agent: Guarded, name: str) -> None:
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", agent.agent.node.config.ports.server
    )
    writer.write(bytes([FIRST_BYTE]))
    with suppress(ConnectionError):
        await reader.read()
    writer.close()


async def send_call(agent: Guarded, name: str) -> None:
    handler = agent.agent.plugins.isolated_call_handler(name, name)
    assert handler is not None
    context = await handler.record.started_context()
    await context.call(handler, 1)


def call_directly(kind: str, method: str, *arguments: Any) -> Any:
    """Call a function as the agent does, where a request would need a long preparation."""

    async def call(agent: Guarded, name: str) -> None:
        (found,) = (each for each in getattr(agent.agent.plugins, kind)() if each.name == name)
        result = getattr(found, method)(*arguments)
        result = await result if inspect.isawaitable(result) else result
        if name not in map(name_of, TAKES_ANY_RESULT):
            msgspec.json.encode(result)

    return call


def request(line: str, body: object = None) -> Any:
    return lambda agent, name: agent.send(line.format(name), body=body)


#: How to make the agent call a function. It calls the others by itself.
TRIGGERS: dict[str, Callable[[Guarded, str], Awaitable[object]]] = {
    "CallHandler.answer": send_call,
    "CheckRunner.close": register_check,
    "CheckRunner.follow": register_check,
    "CheckRunner.run": register_check,
    "CheckType.create": register_check,
    "CheckType.settings": register_check,
    "DefinitionSource.load": lambda agent, name: load(agent, name, "a", name),
    "DiscoveryProvider.discover": call_directly("discovery_providers", "discover", {}),
    "DiscoveryProvider.validate": call_directly("discovery_providers", "validate", {}),
    "FrontEndServer.configure": change_settings,
    "HttpRoute.async_endpoint": request("GET {}"),
    "HttpRoute.endpoint": request("GET {}"),
    "KeyService.unwrap": call_directly("key_services", "unwrap", b"", ""),
    "KeyService.wrap": call_directly("key_services", "wrap", b"", ""),
    "KvValidator.validate": request("PUT kv/{}", "a"),
    "LoginType.probe": call_directly("login_types", "probe", {}),
    "LoginType.value_names": log_in,
    "LoginType.verify": log_in,
    "RolloutJudge.judge": call_directly("rollout_judges", "judge", None),
    "SelfCheck.run": call_directly("self_checks", "run", None),
    "ServerProtocol.serve": connect,
    "ServiceTransform.transform": request("PUT agent/service/register", {"Name": "web"}),
    "UiPanel.render": request("GET /ui/panels/{0}/{0}"),
    "WatchHandler.__call__": add_watch,
    "WatchHandler.close": add_watch,
    "WatchHandler.create": add_watch,
    "registry_settings_changed": change_settings,
}
AT_THE_END = {"FrontEndServer.drain", "FrontEndServer.stop", "registry_stop"}
CALLED_DIRECTLY = {
    *("CallHandler.answer", "LoginType.probe", "RolloutJudge.judge", "SelfCheck.run"),
    *(each for each in TRIGGERS if each.startswith(("DiscoveryProvider.", "KeyService."))),
}


async def call_all(agent: Guarded) -> set[str]:
    """Make the agent call each function. Returns those whose caller got a `PluginError`."""
    await asyncio.to_thread(try_out, agent.agent.plugins)
    raised = set()
    for function, trigger in TRIGGERS.items():
        try:
            await trigger(agent, name_of(function))
        except PluginError:
            raised.add(function)
    return raised


@pytest.mark.parametrize("kind", ERRORS)
async def test_the_agent_goes_on_and_names_the_exception(kind: str) -> None:
    error_name = kind.split()[0]
    plugins = {name_of(each): failing_plugin(each, ERRORS[kind]) for each in FUNCTIONS}
    failing = {each for each in FUNCTIONS if error_name not in ANSWERS.get(each, ())}
    checks: dict[str, Any] = {}

    def unreported() -> dict[str, list[str]]:
        reports = {each["Name"]: each["Errors"] for each in agent.agent.plugins.report()}
        for name, check in checks.items():  # the exception of a check is its output
            reports[name] = [*reports[name], check["Output"]]
        texts = {each: reports[name_of(each)] for each in failing}
        return {each: found for each, found in texts.items() if error_name not in str(found)}

    async def only_the_end_is_left() -> bool:
        checks.update(await agent.ok("GET agent/checks"))
        return unreported().keys() <= AT_THE_END

    with patch("registry.agent.checks.scheduler.FIRST_RUN_S", (0, 0)):
        async with guarded_agent(plugins, ui=True) as agent:
            assert await call_all(agent) == CALLED_DIRECTLY
            with suppress(AssertionError, TimeoutError):
                await until(only_the_end_is_left, "all reports")
            assert await agent.ok("PUT kv/a", body="1")
            assert await agent.ok("GET kv/a")
            assert await agent.ok("GET agent/plugins")
    assert not unreported(), str(unreported())


#: The functions whose results the agent does not use, or of which it takes any value.
TAKES_ANY_RESULT = {
    *("registry_start", "registry_settings_changed", "registry_stop", "Settings.__post_init__"),
    *("CheckRunner.close", "CheckRunner.follow", "CheckType.settings", "CliCommand.configure"),
    *("WatchHandler.__call__", "WatchHandler.close", "KvValidator.validate", "LoginType.probe"),
    *("ChangeSink.deliver", "LeaderTask.run", "ServerProtocol.serve"),
    *(each for each in FUNCTIONS if each.startswith(("FrontEndServer.", "PluginTasks."))),
}


async def assert_it_answers(agent: Guarded) -> None:
    of_the_agent = (
        "agent/checks",
        "agent/services",
        "agent/plugins",
        "agent/self",
        "agent/metrics",
    )
    for path in (*of_the_agent, "operator/findings", "health/state/any", "acl/tokens"):
        await agent.ok(f"GET {path}")


@pytest.mark.parametrize("result", [object(), 1.5, [object()]], ids=["object", "number", "list"])
async def test_a_result_of_the_wrong_type_is_reported(result: object) -> None:
    plugins = {name_of(each): plugin_with(each, lambda: result) for each in FUNCTIONS}

    def unreported() -> set[str]:
        errors = {each["Name"]: each["Errors"] for each in agent.agent.plugins.report()}
        return {each for each in FUNCTIONS if not errors[name_of(each)]}

    with patch("registry.agent.checks.scheduler.FIRST_RUN_S", (0, 0)):
        async with guarded_agent(plugins, ui=True) as agent:
            await call_all(agent)
            with suppress(AssertionError, TimeoutError):
                await until(lambda: unreported() <= TAKES_ANY_RESULT, "all reports")
            await assert_it_answers(agent)
            assert unreported() == TAKES_ANY_RESULT


class Text(str):
    """A text whose methods are the plugin's, so the agent must not call them."""

    def encode(self, *arguments: Any, **options: Any) -> bytes:
        raise AssertionError


LATIN_1 = Text("caf\udce9 \ud800")
ESCAPED = r"caf\xe9 \ud800"

#: Results of the right type with that text. Each other function returns the text itself.
WITH_LATIN_1 = {
    "CheckRunner.run": hooks.CheckResult("warning", LATIN_1),
    "DefinitionSource.load": {"service": {"name": "loaded", "tags": [LATIN_1]}},
    "DiscoveryProvider.discover": [LATIN_1],
    "DiscoveryProvider.validate": [LATIN_1],
    "LoginType.value_names": [LATIN_1],
    "LoginType.verify": hooks.LoginClaims(values={"a": LATIN_1}, subject=LATIN_1),
    "RolloutJudge.judge": hooks.StepVerdict("fail", LATIN_1),
    "SelfCheck.run": [hooks.Finding(severity="warning", text=LATIN_1, remedy=LATIN_1)],
    "ServiceSource.watch": [hooks.SourcedService(name="listed", tags=(LATIN_1,))],
    "ServiceTransform.transform": {"Name": "web", "Tags": [LATIN_1]},
    "UiPanel.render": LATIN_1,
    "registry_ui_panels": [hooks.UiPanel(slug="a", title=LATIN_1, render=str)],
}


async def test_a_text_that_utf_8_cannot_encode_is_escaped() -> None:
    plugins = {
        name_of(each): plugin_with(each, partial(WITH_LATIN_1.get, each, LATIN_1))
        for each in FUNCTIONS
    }
    with patch("registry.agent.checks.scheduler.FIRST_RUN_S", (0, 0)):
        async with guarded_agent(plugins, ui=True) as agent:
            await call_all(agent)
            (check,) = await agent.until("health/state/warning")
            assert check["Output"] == ESCAPED
            for service in "web", "listed":
                (instance,) = await agent.until(f"catalog/service/{service}")
                assert instance["ServiceTags"] == [ESCAPED]
            await assert_it_answers(agent)
            errors = {each: agent.agent.report(name_of(each))["Errors"] for each in WITH_LATIN_1}
            assert not any(errors.values()), errors


async def test_names_that_utf_8_cannot_encode_are_escaped(tmp_path: Path) -> None:
    (tmp_path / "caf\udce9.py").write_text(r"""
from registry.hooks import hookimpl

__version__ = "\udce9"

async def fail():
    raise OSError

@hookimpl
async def registry_start(context):
    context.tasks.supervise(fail, name="\udce9")
""")
    (tmp_path / "\udce9mpty.py").touch()
    async with agent_in_process(arguments=("-dev", f"-plugin-dir={tmp_path}")) as running:
        agent = Guarded(running)
        await agent.until("agent/plugins", lambda found: "restarting" in str(found))
        await agent.until("operator/findings", lambda found: "xe9mpty" in str(found))


class Array:
    """Behaves like an array of numpy. Without a `length`, it has no dimensions."""

    def __init__(self, length: int | None) -> None:
        self.length = length

    def __len__(self) -> int:
        return self.length  # None raises TypeError

    def __bool__(self) -> bool:
        if self.length not in (None, 1):
            raise ValueError("the truth value is ambiguous")
        return False


@pytest.mark.parametrize("on_failure", ["allow", "refuse"])
async def test_a_false_result_makes_a_validator_refuse(
    on_failure: Any, caplog: pytest.LogCaptureFixture
) -> None:
    accepted = [None, True, [], {}, "", Array(0), 0, 1, 2]
    refused = [False, Array(None), Array(1)]
    results = [*accepted, *refused, Array(2)]

    class Echo:
        @hooks.hookimpl
        def registry_kv_validators(self) -> list[hooks.KvValidator]:
            return [hooks.KvValidator(name="echo", validate=self.validate, on_failure=on_failure)]

        def validate(self, writes: Any) -> object:
            return results[int(writes[0].value)]

    async with guarded_agent({"mine": Echo()}) as agent:
        caplog.set_level(logging.WARNING, "registry")
        answers = [await agent.send(f"PUT kv/{at}", body=at) for at in range(len(results))]
        assert await agent.status(f"GET kv/{len(accepted)}") == 404
    failed = 200 if on_failure == "allow" else 403
    expected = [200] * len(accepted) + [400] * len(refused) + [failed]
    assert [each.status_code for each in answers] == expected
    assert 'validator "echo"' in answers[len(accepted)].text
    assert caplog.text.count("a validator returned") == 1


async def in_a_task(error: Callable[[], BaseException]) -> None:
    async def fail() -> None:
        raise error()

    await asyncio.gather(fail())


async def in_a_thread(error: Callable[[], BaseException]) -> None:
    def fail() -> None:
        raise error()

    await asyncio.to_thread(fail)


async def after_stopping_the_loop(error: Callable[[], BaseException]) -> None:
    asyncio.get_running_loop().stop()
    asyncio.get_running_loop().call_soon(sys.exit)
    await asyncio.sleep(0.001)
    raise error()


@pytest.mark.parametrize("way", [in_a_task, in_a_thread, after_stopping_the_loop])
async def test_an_exception_in_what_a_check_starts_is_its_output(way: Any) -> None:
    class Runner:
        def __init__(self, definition: hooks.CheckDefinition) -> None:
            self._error = ERRORS[definition.name]

        async def run(self) -> None:
            await way(self._error)

    async def all_are_named() -> bool:
        checks = (await agent.http.get("/v1/agent/checks")).json()
        return all(each.split()[0] in checks[each]["Output"] for each in ERRORS)

    with patch("registry.agent.checks.scheduler.FIRST_RUN_S", (0, 0)):
        async with agent_in_process({"mine": Kinds(Runner)}) as agent:
            for name in ERRORS:
                check = {"Name": name, "Interval": "1s", "mine": {}}
                await agent.http.put("/v1/agent/check/register", json=check)
            await until(all_are_named, "the name of each exception")


async def test_an_exception_in_the_body_of_a_relayed_request_fails_that_request() -> None:
    statuses = []

    async def body(error: Callable[[], BaseException]) -> AsyncIterator[bytes]:
        yield b"a"
        raise error()

    class Relaying:
        @hooks.hookimpl
        async def registry_start(self, context: hooks.PluginContext) -> None:
            for error in ERRORS.values():
                request = RelayedRequest(method="PUT", path="/v1/kv/a", body=body(error))
                statuses.append((await context.http.send(request)).status)

    async with agent_in_process({"mine": Relaying()}) as agent:
        await until(lambda: len(statuses) == len(ERRORS), "all responses")
        assert min(statuses) >= 400
        assert (await agent.http.get("/v1/kv/a")).status_code == 404


async def test_a_mapping_that_computes_its_values_is_read_within_the_call() -> None:
    class Lazy(UserDict[str, Any]):
        def __getitem__(self, key: str) -> Any:
            panic_in_rust()

    def lazy(*arguments: Any) -> Any:
        return Lazy(Name="other")

    class Mine:
        @hooks.hookimpl
        def registry_service_transforms(self) -> list[hooks.ServiceTransform]:
            return [hooks.ServiceTransform(name="lazy", transform=lazy)]

        @hooks.hookimpl
        def registry_definition_sources(self) -> list[hooks.DefinitionSource]:
            return [hooks.DefinitionSource(suffix=".lazy", load=lazy)]

    async with guarded_agent({"mine": Mine()}, auto_reload_config=False) as agent:
        await agent.ok("PUT agent/service/register", body={"Name": "web"})
        await load(agent, "a", "a", "lazy")
        assert list(await agent.ok("GET agent/services")) == ["web"]
        errors = agent.agent.report("mine")["Errors"]
        assert ["PanicException" in each for each in errors] == [True, True]


@pytest.mark.parametrize("code", ["raise BaseException", "next(iter([]))", "raise SystemExit"])
def test_an_exception_at_the_import_costs_only_that_plugin(code: str, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(code)
    (error,) = Plugins.load([tmp_path], builtins={}).load_errors().values()
    assert code.replace("next(iter([]))", "StopIteration").split()[-1] in str(error)


async def test_the_agents_own_cancellation_is_no_failure() -> None:
    begun: list[str] = []

    async def wait(name: str) -> None:
        begun.append(name)
        await asyncio.Event().wait()

    class Waiting(Kinds):
        @hooks.hookimpl
        async def registry_start(self, context: hooks.PluginContext) -> None:
            context.tasks.create_task(wait("task"))
            context.tasks.supervise(partial(wait, "supervised"), name="supervised")

        @hooks.hookimpl
        def registry_leader_tasks(self) -> list[hooks.LeaderTask]:
            return [hooks.LeaderTask(name="a", run=lambda context, term: wait("leader"))]

    watches = {"watches": [{"type": "nodes", "mine": {}}]}
    plugin = Waiting(lambda definition: lambda index, data: wait("handler"))
    async with agent_in_process({"mine": plugin}, config=watches) as agent:
        await until(lambda: len(begun) == 4, "all four functions")
    assert agent.report("mine")["Errors"] == []
