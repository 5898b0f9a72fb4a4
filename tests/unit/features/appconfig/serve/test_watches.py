"""Watches of configurations, and that a watch in a file sees what `registry watch` sees."""

import json
import logging
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import Any

import pytest

from registry.hooks import WatchData, WatchHandler, hookimpl
from support.access.guarded import ROOT, Guarded, guarded_agent, rules
from support.leaks.cluster import new_key, write_keys
from support.timing.waiting import until

FILES = {"web/default.yaml": "pool: 5\nzone: <a>", "web/prod.yaml": "pool: 50"}
WEAK = "7e57ab1e-0000-4000-8000-000000000007"
APPCONFIG = {"type": "appconfig", "app": "web", "profile": "prod"}
DOCUMENT = {"type": "key", "key": "_appconfig/web/prod/-/config.json"}
KEYS = {"type": "keyprefix", "prefix": "/_appconfig/web/prod/-/keys/"}
OF_CONFIGURATION = [APPCONFIG, DOCUMENT, KEYS]


class Recorder:
    """A plugin whose handler keeps the data of each run, by the name that its watch gives it."""

    def __init__(self) -> None:
        self.runs: dict[str, list[WatchData]] = {}

    @hookimpl
    def registry_watch_handlers(self) -> list[WatchHandler]:
        def create(name: str, _: object) -> Any:
            def handle(index: int, data: WatchData) -> None:
                self.runs.setdefault(name, []).append(data)
                if name == "raises":
                    raise ValueError(data.decode())

            return handle

        return [WatchHandler(key="record", settings=str, create=create)]

    def latest(self, name: str) -> Any:
        return json.loads(self.runs[name][-1]) if name in self.runs else "no run"


async def release(agent: Guarded, **files: str) -> None:
    changed = {f"web/{name}.yaml": text for name, text in files.items()}
    await agent.ok("PUT release/apply", body={"Files": FILES | changed})


async def test_a_handler_gets_each_change_of_the_values() -> None:
    plugin = Recorder()
    watches = [{**it, "token": ROOT, "record": it["type"]} for it in OF_CONFIGURATION]
    async with guarded_agent({"mine": plugin}, watches=watches) as agent:
        await agent.until("agent/watches", lambda it: "no configuration" in it[0]["ReadError"])
        await release(agent)
        await until(lambda: plugin.latest("appconfig") == {"pool": 50, "zone": "<a>"})
        await release(agent, dev="pool: 1")
        await release(agent, prod="pool: 60")
        await until(lambda: plugin.runs["appconfig"][-1].values["pool"] == 60)
        await until(
            lambda: [it.value for it in plugin.runs["keyprefix"][-1].entries][:1] == [b"60"]
        )
        await until(lambda: any(b"60" in it.value for it in plugin.runs["key"][-1].entries))
        assert [it.configuration.release for it in plugin.runs["appconfig"]] == [1, 3]
        assert not (await agent.ok("GET agent/watches"))[0]["ReadError"]


async def test_a_secret_reaches_only_a_handler_whose_token_may_read_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "registry")
    plugin = Recorder()
    loud = {"token": ROOT, "handler": "tee /dev/stderr; echo PRINTED$? | tee /dev/stderr; exit 1"}
    watches = [
        *({**it, "token": WEAK, "record": "weak"} for it in OF_CONFIGURATION),
        *({**it, **loud} for it in OF_CONFIGURATION),
        {**APPCONFIG, "token": ROOT, "record": "raises"},
    ]
    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    async with guarded_agent({"mine": plugin}, watches=watches, secrets=secrets) as agent:
        await release(agent)
        monkeypatch.setattr("sys.stdin", TextIOWrapper(BytesIO(b"SEKRET")))
        assert await agent.run_command(ROOT, "release set", "-secret", "web", "password=-") == 0
        await agent.issue(rules(key="config/web/:read"), SecretID=WEAK)
        await agent.ok("PUT agent/reload")
        await until(lambda: "SEKRET" in str(plugin.latest("raises")))
        await agent.until(
            "agent/watches",
            lambda found: (
                all("read-secret" in each["ReadError"] for each in found[:3])
                and all(each["Result"] == "failed" for each in found[3:])
            ),
        )
        assert "weak" not in plugin.runs
        shown = caplog.text + str(await agent.ok("GET agent/plugins"))
    assert "ValueError: (its text is hidden" in shown
    assert __file__ in shown  # the traceback says where
    assert "SEKRET" not in shown
    assert "PRINTED0" not in shown


@pytest.mark.slow
async def test_each_type_gives_the_same_data_in_a_file_and_in_the_command(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    kinds = [
        *OF_CONFIGURATION,
        {**APPCONFIG, "profile": "dev"},
        {"type": "key", "key": "_appconfig/web/dev/-/keys/pool"},
        {"type": "key", "key": "_appconfig/web/prod/-/keys/none"},
        {"type": "key", "key": "_appconfig/mistyped"},
        {"type": "key", "key": "p/open"},
        {"type": "key", "key": "p/shut"},
        {"type": "keyprefix", "prefix": "p/"},
        {"type": "services"},
        {"type": "nodes"},
        {"type": "service", "service": "db"},
        {"type": "checks"},
        {"type": "event"},
    ]
    cases = {f"{at} {token}": (it, token) for at, it in enumerate(kinds) for token in (ROOT, WEAK)}
    watches = [{**it, "token": token, "record": name} for name, (it, token) in cases.items()]
    keys = "p/open:read config/web/default/:read config/web/profile/prod/:read"
    on_server = Recorder()
    on_client = Recorder()

    async def compare(agent: Guarded, plugin: Recorder) -> None:
        for name, (watch, token) in cases.items():

            async def is_same(name: str = name, watch: Any = watch, token: str = token) -> bool:
                flags = (f"-{key}={value}" for key, value in watch.items())
                status = await agent.run_command(token, "watch", *flags)
                printed = capsys.readouterr().out
                return plugin.latest(name) == ("no run" if status else json.loads(printed))

            await until(is_same, f"{watch} with {token}")
        assert plugin.latest(f"0 {WEAK}")["pool"] == 50
        assert plugin.latest(f"3 {WEAK}") == "no run"

    async with guarded_agent({"mine": on_server}, watches=watches) as server:
        await server.issue(rules(key=keys, service="db:read", node="far:read"), SecretID=WEAK)
        await release(server, dev="pool: 1")
        for name in ("open", "shut"):
            await server.ok(f"PUT kv/p/{name}", body=name)
        await server.register("far", "db")
        await server.register("other", "db")
        join = [f"127.0.0.1:{server.ports.serf_lan}"]
        async with guarded_agent(
            {"mine": on_client},
            (),
            tmp_path,
            watches=watches,
            node_name="c1",
            retry_join=join,
            server=False,
        ) as client:
            await compare(client, on_client)
            await compare(server, on_server)
