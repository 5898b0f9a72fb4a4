"""Each file of definitions stands alone: a faulty file keeps its last good version."""

import asyncio
import itertools
import json
import os
import random
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import msgspec
import pytest
import watchfiles

from registry import builtins
from registry.agent.files import rewrites, selection
from registry.agent.files.last_good import LAST_GOOD_FILE
from registry.agent.process.startup import read_startup
from registry.agent.watches import manager
from registry.app.validation import validate_paths
from registry.config import files, formats, loader
from registry.config.error_collector import ErrorCollector
from registry.config.flags import parse_agent_flags
from registry.errors import ConfigError
from registry.runtime.checksummed_files import checksum
from registry.testing.in_process import agent_in_process
from support.access.authorities import VERIFY, FileAuthority
from support.access.guarded import Guarded

RELOAD = "PUT agent/reload"
TYPO = {"service": {"name": "web", "prot": 1}}

#: Faulty contents that can be parsed, and have no settings.
MISTAKES = [
    TYPO,
    {"name": "unwrapped", "tcp": "db:1", "interval": "1h"},
    {"servce": {"name": "web"}},
    {"service": {"name": "web"}, "tags": ["misplaced"]},
    {"service": {"name": "web", "check": {"http": "http://127.0.0.1:1"}}},
    {"service": {"name": "web", "check": {"args": ["true"], "interval": "1h"}}},
    {"check": {"name": "orphan", "ttl": "1h", "service_id": "missing"}},
    {"service": {"name": "web"}, "watches": [{"type": "key", "args": ["true"]}]},
]

PLUGIN = """
from registry.hooks import CheckResult, CheckType, WatchHandler, hookimpl

class Probe:
    async def run(self, *_):
        return CheckResult("passing", "")

@hookimpl
def registry_check_types():
    return [CheckType(key="probe", type_name="probe", settings=object, create=lambda *_: Probe())]

@hookimpl
def registry_watch_handlers():
    return [WatchHandler(key="notify", settings=object, create=lambda settings, _: Probe().run)]
"""


class Host:
    """A directory of definitions and a data directory, which outlast an agent."""

    def __init__(self, root: Path) -> None:
        self.data = root / "data"
        self.files = root / "services"
        self.files.mkdir()

    def write(self, name: str, content: object) -> None:
        """Replace NAME.json by a text, by JSON, or by a link to a path."""
        beside = self.files / "new"
        if isinstance(content, Path):
            beside.symlink_to(content)
        else:
            beside.write_text(content if isinstance(content, str) else json.dumps(content))
        beside.replace(self.files / f"{name}.json")

    def define(self, name: str, port: int = 1, **more: object) -> None:
        self.write(name, {"service": {"name": name, "port": port, **more}})

    @asynccontextmanager
    async def agent(self, *arguments: str, **config: object) -> AsyncIterator[Guarded]:
        arguments = (*arguments, f"-config-dir={self.files}")
        async with agent_in_process(arguments=arguments, config=config, data_dir=self.data) as it:
            yield Guarded(it)

    async def assert_no_start(self, text: str) -> None:
        with pytest.raises(ConfigError, match=text):
            async with self.agent():
                pass


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


async def ports(agent: Guarded) -> dict[str, int]:
    return {key: each["Port"] for key, each in (await agent.ok("GET agent/services")).items()}


async def test_a_mistake_harms_neither_its_services_nor_other_files(host: Host) -> None:
    host.define("web", token="s3cret")
    async with host.agent() as agent:
        of_settings = [{"log_level": "loud"}, {"log_level": "info", **TYPO}]
        for port, content in enumerate([*MISTAKES, *of_settings, Path("nowhere"), "{"], 2):
            host.write("web", content)
            host.define("api", port)
            answer = await agent.send(RELOAD)
            assert (answer.status_code, "web.json" in answer.text) == (500, True), content
            assert await ports(agent) == {"web": 1, "api": port}, content
    async with host.agent() as agent:
        assert (await ports(agent))["web"] == 1
        assert (host.data / LAST_GOOD_FILE).stat().st_mode & 0o077 == 0
        (host.files / "web.json").unlink()
        await agent.ok(RELOAD)
        assert list(await ports(agent)) == ["api"]
        assert b"s3cret" not in (host.data / LAST_GOOD_FILE).read_bytes()


async def test_no_start_with_fewer_protections(host: Host) -> None:
    host.write("web", TYPO)
    await host.assert_no_start("web.json")  # the data directory is new
    host.define("web")
    host.write("acl", {"acl": {"down_policy": "deny"}})
    async with host.agent():
        pass
    for name, content in [
        ("acl", "{"),
        ("acl", ""),
        ("acl", TYPO),
        ("new", "{"),
        ("web", {"service": {"name": "web"}, "encrpyt": "key"}),
        ("web", {"acl": {"enabled": True}, **TYPO}),
    ]:
        host.write(name, content)
        await host.assert_no_start(f"{name}.json")
        host.write(name, {})


async def test_an_emptied_file_of_settings_stays_faulty(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(selection, "HALF_WRITTEN_S", 0.0)
    host.write("data", {"data_dir": str(host.data), "bind_addr": "127.0.0.1"})
    host.write("meta", {"node_meta": {"rack": "r1"}})
    host.write("never-written", "")
    async with host.agent() as agent:
        host.write("meta", "")
        host.define("web")
        assert "delete the file or write {}" in (await agent.send(RELOAD)).text
        assert (await agent.ok("GET agent/self"))["Meta"]["rack"] == "r1"
        assert list(await ports(agent)) == ["web"]
    await host.assert_no_start("meta.json")
    [error] = validate_paths([host.files]).errors.found
    assert "meta.json" in str(error)

    record = (host.data / LAST_GOOD_FILE).read_bytes()
    (host.data / LAST_GOOD_FILE).write_bytes(b"")  # a full disk empties both files
    await host.assert_no_start("meta.json")
    (host.data / LAST_GOOD_FILE).write_bytes(record)
    host.write("meta", {})
    async with host.agent() as agent:
        assert "rack" not in (await agent.ok("GET agent/self"))["Meta"]


async def test_an_outdated_version_does_not_return_after_a_full_disk(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: object) -> None:
        raise OSError("no space left on device")

    host.define("web", port=1)
    async with host.agent() as agent:
        monkeypatch.setattr("registry.agent.files.last_good.replace_private_file", refuse)
        host.define("web", port=2)
        await agent.ok(RELOAD)
    host.write("web", TYPO)
    await host.assert_no_start("web.json")


async def test_no_start_without_the_format_of_a_file_of_settings(host: Host) -> None:
    (host.files / "acl.conf").write_text('{"acl": {"enabled": true}}')
    async with host.agent("-config-format=json"):
        pass
    await host.assert_no_start("acl.conf.*no longer read")


@pytest.mark.skipif(os.geteuid() == 0, reason="root may enter every directory")
async def test_no_start_with_a_directory_that_can_only_be_listed(host: Host) -> None:
    host.write("acl", {"acl": {"enabled": True}})
    host.files.chmod(0o600)
    await host.assert_no_start("permission denied")
    host.files.chmod(0o700)


@pytest.mark.parametrize("has_certificate", [False, True])
async def test_only_a_requested_reload_turns_tls_off(
    host: Host, tmp_path: Path, has_certificate: bool
) -> None:
    def verifies(facts: dict[str, Any]) -> bool:
        return bool(facts["DebugConfig"]["VerifyIncomingRPC"])

    certificate = FileAuthority(tmp_path / "tls").issue()
    async with host.agent("-dev") as agent:
        host.write("tls", certificate | VERIFY)
        await agent.until("agent/self", verifies)
        host.write("tls", (certificate if has_certificate else {}) | dict.fromkeys(VERIFY, False))
        host.define("web")
        await agent.until("agent/services", lambda found: "web" in found)
        assert verifies(await agent.ok("GET agent/self"))
        await agent.until("operator/findings", lambda found: "turns off TLS" in str(found))
        # Advice to reload only to see the error would turn off TLS.
        assert "has the full error" in (await agent.send("GET operator/findings")).text
        await agent.ok(RELOAD)
        assert not verifies(await agent.ok("GET agent/self"))
        await agent.until("operator/findings", lambda found: "turns off TLS" not in str(found))


async def test_a_kept_script_obeys_the_current_settings(host: Host) -> None:
    host.define("web", check={"args": ["true"], "interval": "1h", "status": "passing"})
    async with host.agent(enable_local_script_checks=True):
        host.write("web", TYPO)
    async with host.agent() as agent:
        [check] = (await agent.ok("GET agent/checks")).values()
        assert (check["Status"], "disabled" in check["Output"]) == ("critical", True)


async def test_a_removed_plugin_costs_only_what_needs_it(host: Host, tmp_path: Path) -> None:
    (tmp_path / "probe.py").write_text(PLUGIN)
    check = {"probe": "x", "interval": "1h", "status": "passing"}
    content = {
        "services": [{"name": "web", "check": check}, {"name": "db", "port": 1}],
        "check": {"name": "extra", "service_id": "db", **check},
        "watches": [{"type": "nodes", "notify": "x"}],
    }
    host.write("web", content)
    async with host.agent(f"-plugin-dir={tmp_path}") as agent:
        await agent.ok("GET agent/health/service/id/db")
    async with host.agent() as agent:
        host.define("api")
        assert "web.json" in (await agent.send(RELOAD)).text
        assert await ports(agent) == {"db": 1, "api": 1}
        assert await agent.status("GET agent/health/service/id/db") == 503


async def test_a_check_of_a_service_in_another_file(host: Host) -> None:
    host.define("web")
    check = {"name": "extra", "ttl": "1h", "service_id": "web"}
    host.write("api", {"service": {"name": "api", "port": 1}, "check": check})
    async with host.agent() as agent:
        host.write("web", TYPO)
        assert "api.json" not in (await agent.send(RELOAD)).text
        assert list(await agent.ok("GET agent/checks")) == ["extra"]
        (host.files / "web.json").unlink()
        assert "api.json" in (await agent.send(RELOAD)).text
        assert await ports(agent) == {"api": 1}
        host.files.rename(host.files.with_name("away"))  # a missing directory deletes nothing
        assert await agent.status(RELOAD) == 500
        assert await ports(agent) == {"api": 1}


async def test_a_directory_that_moves_during_a_reload_deletes_nothing(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    scandir = os.scandir

    def list_and_move(directory: str | Path) -> nullcontext[list[os.DirEntry[str]]]:
        found = list(scandir(directory))
        if directory == host.files:  # not the watcher, which passes a string
            host.files.rename(host.files.with_name("away"))
        return nullcontext(found)

    host.write("api", {"service": {"name": "api", "port": 1}})
    async with host.agent() as agent:
        monkeypatch.setattr(os, "scandir", list_and_move)
        await agent.send(RELOAD)
        monkeypatch.undo()
        assert not host.files.exists()
        assert await ports(agent) == {"api": 1}


@pytest.mark.slow
async def test_the_watch_of_a_faulty_file_goes_on(host: Host, tmp_path: Path) -> None:
    seen = tmp_path / "seen"
    seen.touch()
    host.write("web", {"watches": [{"type": "services", "args": ["tee", str(seen)]}]})
    async with host.agent("-dev") as agent:
        host.write("web", "{")
        assert await agent.status(RELOAD) == 500
        host.define("api")
        await agent.until("agent/services", lambda _: "api" in seen.read_text())


async def test_a_service_that_loses_its_check_is_critical(host: Host) -> None:
    check = {"ttl": "1h", "status": "passing"}
    host.define("api", check={"id": "health", **check})
    host.define("web", check={"id": "Health", **check})
    assert "web.json" in str((await asyncio.to_thread(validate_paths, [host.files])).errors.error)
    async with host.agent() as agent:
        health = await agent.send("GET agent/health/service/id/api")
        assert health.status_code == 503
        assert all(name in health.text for name in ("api.json:1", "web.json:1"))
        await agent.ok("GET agent/health/service/id/web")
        host.define("web", check=check)
        await agent.ok(RELOAD)
        await agent.ok("GET agent/health/service/id/api")


@pytest.mark.slow
async def test_an_empty_file_is_half_written_and_then_deleted(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    host.define("web")
    async with host.agent("-dev") as agent:
        await agent.ok("PUT agent/service/maintenance/web?enable=true")
        for content in ("", "\n", {"service": {"name": "web", "port": 2}}):
            host.write("web", content)
            await agent.ok(RELOAD)
            assert list(await agent.ok("GET agent/checks")) == ["_service_maintenance:web"]
        monkeypatch.setattr(selection, "HALF_WRITTEN_S", 1.0)
        host.write("web", "")
        await agent.until("agent/services", lambda found: not found)


@pytest.mark.slow
async def test_status_and_why_name_the_file_of_a_client(
    host: Host, capsys: pytest.CaptureFixture[str]
) -> None:
    async with agent_in_process() as first:
        server = Guarded(first)
        join = [f"127.0.0.1:{server.ports.serf_lan}"]
        async with host.agent(node_name="app-7", retry_join=join):
            host.write("web", '{"service": {"name": "web",\n"port": "s3cret"}}')
            await server.until("operator/findings", lambda found: "web.json" in str(found))
            for words, status in ((["status"], 3), (["why", "web"], 1)):
                capsys.readouterr()
                assert await server.run_command("", *words) == status
                shown = "".join(capsys.readouterr())
                assert all(each in shown for each in ("app-7", "web.json:2", "service.port"))
                assert "s3cret" not in shown
            host.define("web")
            await server.until("operator/findings", lambda found: not found)


@pytest.mark.slow
@pytest.mark.parametrize("content", ["{", {"port": 80}, Path("/missing")])
async def test_why_names_a_file_whose_services_are_unknown(
    host: Host, capsys: pytest.CaptureFixture[str], content: object
) -> None:
    host.define("db")
    async with host.agent("-dev") as agent:
        host.write("web", content)
        await agent.until("operator/findings", lambda found: "web.json" in str(found))
        await agent.until("catalog/services", lambda found: "db" in found)
        for name, is_named in (("web", True), ("absent", True), ("db", False)):
            capsys.readouterr()
            await agent.run_command("", "why", name)
            assert ("web.json" in "".join(capsys.readouterr())) == is_named


class Model:
    """Edits files at random, and knows which services must be registered."""

    def __init__(self, host: Host, seed: int) -> None:
        self.host = host
        self.rng = random.Random(seed)
        self.good: dict[str, dict[str, int]] = {}  # by file, the ports of its last good version
        self.states: dict[str, str] = {}  # by file, its last edit

    def edit(self, name: str) -> None:
        rng = self.rng
        state = rng.choice(["good", "good", "mistake", "unreadable", "empty", "deleted"])
        # Files share the names, so that services move between files and replace each other.
        services = {each: rng.randrange(1, 9999) for each in rng.sample("uvwxyz", 2)}
        text = json.dumps({"services": [{"name": n, "port": p} for n, p in services.items()]})
        contents: dict[str, list[Any]] = {
            "mistake": MISTAKES,
            "unreadable": [text[: rng.randrange(1, len(text))], Path("nowhere")],
            "empty": ["", "\n"],
        }
        self.host.write(name, rng.choice(contents.get(state, [text])))
        self.states[name] = state
        if state == "good":
            self.good[name] = services
        elif state == "deleted":  # an editor's backup remains
            (self.host.files / f"{name}.json").rename(self.host.files / f"{name}.json~")
            self.good.pop(name, None)

    def ports(self) -> dict[str, int]:
        return {key: port for name in sorted(self.good) for key, port in self.good[name].items()}

    def files(self, *states: str) -> set[str]:
        return {name for name, state in self.states.items() if state in states}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_random_edits_and_restarts(
    host: Host, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(selection, "HALF_WRITTEN_S", 3600.0)
    model = Model(host, seed)
    for _ in range(6):
        async with host.agent(auto_reload_config=False) as agent:
            assert await ports(agent) == model.ports()
            for _ in range(12):
                for name in model.rng.sample("abcd", 2):
                    model.edit(name)
                answer = await agent.send(RELOAD)
                named = {
                    name for name in "abcd" if answer.is_error and f"/{name}.json" in answer.text
                }
                assert named == model.files("mistake", "unreadable")
                assert await ports(agent) == model.ports()
        model.edit(model.rng.choice("abcd"))
        for name in sorted(model.files("unreadable") - model.good.keys()):
            await host.assert_no_start(f"{name}.json")
            (host.files / f"{name}.json").unlink()
            del model.states[name]


async def file_findings(agent: Guarded, count: int) -> list[dict[str, Any]]:
    """Wait until the agent's report has reached the leader, and return its findings."""

    def of_files(findings: list[dict[str, Any]]) -> list[dict[str, Any]]:
        return [each for each in findings if each["Check"] == "files"]

    return of_files(await agent.until("operator/findings", lambda it: len(of_files(it)) == count))


@pytest.mark.parametrize("is_set", [False, True], ids=["not set", "set since the start"])
@pytest.mark.parametrize("kind", ["service", "check"])
async def test_status_says_that_script_checks_are_off(host: Host, kind: str, is_set: bool) -> None:
    check = {"name": "ready", "args": ["login", "s3cret"], "interval": "1h"}
    async with host.agent("-dev") as agent:
        host.write("agent", {"enable_local_script_checks": is_set})
        host.write("web", {kind: check if kind == "check" else {"name": "web", "check": check}})
        host.write("wrong", {"service": {"name": "db", "port": "s3cret"}})
        await agent.send(RELOAD)
        texts = [each["Text"] for each in await file_findings(agent, 2 + is_set)]
    assert ["web.json" in each for each in texts if "script checks are off" in each] == [True]
    assert ["wrong.json" in each for each in texts if "has a mistake" in each] == [True]
    assert "s3cret" not in str(texts)


@pytest.mark.parametrize("is_set", [False, True], ids=["not set", "set since the start"])
async def test_a_script_check_stops_the_next_start_only_if_no_file_allows_it(
    host: Host, is_set: bool
) -> None:
    check = {"name": "ready", "args": ["true"], "interval": "1h"}
    async with host.agent("-dev") as agent:
        host.write("agent", {"enable_local_script_checks": is_set, "check": check})
        await agent.send(RELOAD)
        [found] = await file_findings(agent, 1)
    assert ("stop the agent's next start" in found["Text"]) is not is_set


@pytest.mark.parametrize(
    ("keys", "stops_start"),
    [
        ({"log_level": "loud"}, True),
        ({"log_levl": "info"}, True),
        ({"plugins": {"settings": {"team": {}}}}, False),
        ({"acl": {"enabled": True}, "secrets": {"key_service": "team"}}, False),
        ({"retry_join": ["provider=team"]}, False),
        ({"log_level": "info", "check": {"name": "a", "interval": "1h", "team": "x"}}, False),
        ({"log_level": "info", "watches": [{"type": "nodes", "team": "x"}]}, False),
    ],
    ids=str,
)
async def test_a_new_plugin_excuses_only_the_keys_that_it_may_know(
    host: Host, tmp_path: Path, keys: dict[str, object], stops_start: bool
) -> None:
    (plugins := tmp_path / "plugins").mkdir()
    async with host.agent("-dev", f"-plugin-dir={plugins}") as agent:
        (plugins / "team.py").touch()
        host.write("agent", keys)
        await agent.send(RELOAD)
        [found] = await file_findings(agent, 1)
    assert ("stop the agent's next start" in found["Text"]) is stops_start


async def test_status_notes_a_setting_that_waits_for_a_restart(host: Host) -> None:
    async with host.agent("-dev") as agent:
        host.write("agent", {"domain": "s3cret", "log_level": "warn"})
        await agent.ok(RELOAD)
        [found] = await file_findings(agent, 1)
        assert found["Severity"] == "note"
        assert found["Text"].endswith("a restart is pending for: domain.")
        host.write("agent", {"log_level": "error"})
        await agent.ok(RELOAD)
        await file_findings(agent, 0)


MAINTENANCE = ["_service_maintenance:web"]


@pytest.mark.parametrize("is_short", [True, False])
async def test_maintenance_outlasts_a_short_absence_from_the_files(host, monkeypatch, is_short):
    if not is_short:
        monkeypatch.setattr("registry.agent.local.maintenance.ABSENCE_S_MAX", 0.0)
    wanted = MAINTENANCE if is_short else []
    host.define("web")
    async with host.agent("-server", "-bootstrap") as agent:
        await agent.ok("PUT agent/service/maintenance/web?enable=true&reason=disk")
        host.write("web", {})
        await agent.ok(RELOAD)
        assert await agent.ok("GET agent/services") == {}
        host.write("other", {"service": {"name": "web", "port": 1}})
        await agent.ok(RELOAD)
        assert list(await agent.ok("GET agent/checks")) == wanted
    async with host.agent("-server", "-bootstrap") as agent:
        assert list(await agent.ok("GET agent/checks")) == wanted
        await agent.ok("PUT agent/service/maintenance/web?enable=false")
        for content in ({}, {"service": {"name": "web", "port": 1}}):
            host.write("other", content)
            await agent.ok(RELOAD)
        assert await agent.ok("GET agent/checks") == {}


@pytest.mark.parametrize("is_rewritten", [True, False])
async def test_a_file_that_is_deleted_and_written_again_keeps_its_service(
    host, monkeypatch, is_rewritten
):
    read = selection.read_sources
    readings = itertools.count()

    def read_during_checkouts(*arguments):
        if next(readings) < 5:
            (host.files / "web.json").unlink(missing_ok=True)
        found = read(*arguments)
        if is_rewritten:
            host.define("web")
        return found

    host.define("web")
    async with host.agent("-dev", auto_reload_config=False) as agent:
        monkeypatch.setattr(selection, "read_sources", read_during_checkouts)
        await agent.ok(RELOAD)
        assert ("web" in await agent.ok("GET agent/services")) == is_rewritten


@pytest.mark.parametrize(
    "text", ['node_meta { a = "%s" }', 'service { name = "web" meta { a = "%s" } }']
)
async def test_an_unclear_file_that_has_run_loads_until_it_is_edited(host: Host, text: str) -> None:
    (path := host.files / "old.hcl").write_text(text % r"\d")
    host.write("data", {"data_dir": str(host.data)})
    await host.assert_no_start("old.hcl:1: this backslash")
    # What 0.14.0 has stored: the text of definitions, and only the name of a file of settings.
    stored = {bytes(path): path.read_text() if "service" in text else None}
    content = msgspec.msgpack.encode(stored)
    host.data.mkdir(exist_ok=True)
    (host.data / LAST_GOOD_FILE).write_bytes(checksum(content) + b" " + content)
    for _ in range(2):
        async with host.agent("-server", "-bootstrap") as agent:
            await agent.ok(RELOAD)
            answer = await agent.send(f"GET agent/{'services' if 'service' in text else 'self'}")
            assert '"a":"d"' in answer.text
            await agent.until("operator/findings", lambda found: "old.hcl:1 has" in str(found))
    findings, errors = validate_paths([host.files])
    assert any("next edit must correct" in each.reason for each in findings)
    assert not any("backslash" in str(each) for each in errors.found)
    path.write_text(text % r"\w")
    assert any("backslash" in str(each) for each in validate_paths([host.files]).errors.found)
    if "service" in text:
        async with host.agent("-server", "-bootstrap") as agent:
            assert (await agent.ok("GET agent/services"))["web"]["Meta"] == {"a": "d"}
    else:
        await host.assert_no_start("old.hcl:1: this backslash")


@pytest.fixture
def calls() -> Counter[str]:
    return Counter()


@pytest.fixture
def count(calls, monkeypatch):
    def count(module: Any, name: str) -> None:
        function = getattr(module, name)

        def counted(*arguments, **keywords):
            calls[name] += 1
            return function(*arguments, **keywords)

        monkeypatch.setattr(module, name, counted)

    return count


async def test_a_reload_reads_only_the_definitions_of_edited_files(host, calls, count):
    def write(number: int, port: int) -> None:
        service = {"name": f"web-{number}", "port": port}
        check = {"name": f"check-{number}", "ttl": "1h"}
        watch = {"type": "key", "key": f"{number}/{port}", "args": ["true"]}
        host.write(str(number), {"service": service, "check": check, "watches": [watch]})

    for number in range(5):
        write(number, 1)
    steps = ("read_service", "service_warnings", "read_check", "read_watch")
    async with host.agent("-dev", auto_reload_config=False) as agent:
        for name in steps:
            count(loader, name)
        count(manager, "make_handler")
        write(3, 2)
        await agent.ok(RELOAD)
        assert (await ports(agent))["web-3"] == 2
        assert calls == dict.fromkeys((*steps, "make_handler"), 1)


def test_an_unchanged_file_follows_the_edited_settings(host):
    host.define("web", check={"args": ["true"], "interval": "1h"})
    flags = parse_agent_flags(["-dev", f"-config-dir={host.files}"])
    known = {}
    for allows in True, False, True:
        host.write("settings", {"enable_local_script_checks": allows})
        errors = ErrorCollector()
        sources = loader.read_sources(flags, formats.FORMATS, errors, known)
        loaded = loader.examine_sources(flags, sources, errors).loaded
        assert (len(loaded.services), len(errors.found)) == (allows, not allows)
        known = {each.name: each for each in sources}


async def test_a_reload_sees_an_edit_that_keeps_size_and_time(host):
    host.define("web", 1)
    path = host.files / "web.json"
    before = path.stat()
    async with host.agent("-dev", auto_reload_config=False) as agent:
        path.write_text(path.read_text().replace("1", "2"))
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        await agent.ok(RELOAD)
        assert await ports(agent) == {"web": 2}


def test_a_start_and_validate_parse_each_file_once(host, calls, count):
    host.define("web")
    count(files, "parse")
    validate_paths([host.files])
    assert calls == {"parse": 1}
    read_startup(["-dev", f"-config-dir={host.files}"], builtins.load()).plugins.close()
    assert calls == {"parse": 2}


async def test_the_work_of_a_reload_grows_with_the_edited_files(host, calls, count):
    for number in range(20):
        host.define(f"web-{number}")
    async with host.agent("-dev", auto_reload_config=False) as agent:
        for module, name in (files, "_read_text"), (files, "parse"), (loader, "read_service"):
            count(module, name)
        count(formats, "HclReader")
        host.define("web-7", 2)
        await agent.ok(RELOAD)
        assert (await ports(agent))["web-7"] == 2
        # One more file has the settings of the test's agent.
        assert calls == {"_read_text": 21, "parse": 1, "read_service": 1}
        validate_paths([host.files])
        assert "HclReader" not in calls


@pytest.mark.parametrize("has_notifications", [True, False])
def test_the_wait_for_a_deleted_file_sees_it_return(tmp_path, monkeypatch, has_notifications):
    path = tmp_path / "web.json"
    watch = watchfiles.watch

    def watch_a_checkout(*arguments, **keywords):
        path.write_text("{}")
        if not has_notifications:
            raise OSError("inotify limit")
        return watch(*arguments, **keywords)

    pauses = []
    monkeypatch.setattr(watchfiles, "watch", watch_a_checkout)
    monkeypatch.setattr(rewrites, "QUIET_S", 3600)
    monkeypatch.setattr(rewrites, "sleep", pauses.append)
    assert rewrites.returns_soon([str(path)], time.time())
    assert len(pauses) == (0 if has_notifications else 1)
