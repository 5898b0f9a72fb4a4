"""Spring Cloud Config's protocol on a real agent. `tests/clients` runs Spring's own client."""

import asyncio
import sys
from collections import ChainMap
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import registry_spring_config
from registry_spring_config import endpoints, refresh_plugin, refresher

from support.access.guarded import ROOT, Guarded, guarded_agent
from support.leaks.cluster import new_key, write_keys
from support.timing.waiting import until

FILES = {
    "my-shop/default.yaml": "z: '1'\ndb: {hosts: [a, b], pool: 5, tls: false, pw: , v: 1.10}",
    "my-shop/prod.yaml": "db: {hosts: [p]}",
    "my-shop/logback.xml": "<configuration/>",
    "base/default.yaml": "a: 1",
}
CHANGE = {"my-shop/prod.yaml": "db: {hosts: [q]}"}
PLUGINS = {"spring-config": registry_spring_config, "spring-refresh": refresh_plugin}
GET = "GET /spring-config"


@pytest.fixture
async def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Guarded]:
    monkeypatch.setattr(refresher, "LINGER_S", 0.01)
    monkeypatch.setattr(refresher, "PAUSES_S", (0, 0.01))
    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    async with guarded_agent(PLUGINS, secrets=secrets) as running:
        await running.ok("PUT release/apply", body={"Files": FILES})
        yield running
        assert [running.agent.report(name)["Errors"] for name in PLUGINS] == [[], []]


async def register(agent: Guarded, name: str, **fields: Any) -> None:
    await agent.ok("PUT agent/service/register", body={"Name": "my-shop", "ID": name, **fields})


async def reports(agent: Guarded, count: int) -> dict[str, list[str]]:
    status = await agent.until("release/status/my-shop", lambda s: str(s).count("fetched") >= count)
    return {each["Instance"]: each["Profiles"] for each in status["Instances"] if "State" in each}


async def test_the_paths_of_springs_server(agent: Guarded) -> None:
    source = {"z": "1", "db.pool": 5, "db.tls": False, "db.pw": "", "db.v": "1.10"}
    found = await agent.ok(f"{GET}/my-shop/prod,eu/main")
    assert found == {
        "name": "my-shop",
        "profiles": ["prod", "eu"],
        "label": "main",
        "version": "1",
        "state": None,
        "propertySources": [
            {"name": "registry:my-shop/prod.yaml (for-prod)", "source": {"db.hosts[0]": "p"}},
            {"name": "registry:my-shop/default.yaml", "source": source},
        ],
    }
    assert list(found["propertySources"][1]["source"]) == list(source)
    for path, status, text in [
        ("my-shop/prod/", 200, '"label": null'),
        ("my-shop-prod.yml", 200, "- p\n"),
        ("main/my-shop-prod.properties", 200, "db.hosts[0]=p\n"),
        ("instance=a/my-shop-default.json", 200, '"b"'),
        ("my-shop/prod/main/logback.xml", 200, "<configuration/>"),
        ("my-shop/prod/logback.xml?useDefaultLabel", 200, "<configuration/>"),
        ("my-shop/prod/main/none.xml", 404, "has no file"),
        ("my-shop/prod/feature(_)x", 404, "spring-config.labels"),
        ("dev/my-shop-prod.yml", 404, "spring-config.labels"),
        ("none/prod", 404, "no configuration for none"),
        (f"{'a,' * 8}a/prod", 400, "Too many"),
        (f"my-shop/{'p' * 2000}", 400, "invalid names"),
        (f"{'a-' * 32_000}/prod", 400, "invalid names"),  # backtracking would take minutes
    ]:
        answer = await agent.send(f"{GET}/{path}")
        assert (answer.status_code, text in answer.text) == (status, True), (path, answer.text)


async def test_several_applications_have_springs_order(agent: Guarded) -> None:
    stems = ["application", "a", "b", "application-prod", "a-prod", "b-prod", "a-dev"]
    # Each file sets its own name, and those of all higher files.
    files = {f"{it}.yml": str(dict.fromkeys(stems[at:], it)) for at, it in enumerate(stems)}
    await agent.ok("PUT release/apply", body={"Files": files, "Repository": "spring"})
    sources = (await agent.ok(f"{GET}/application,a,b/prod,dev"))["propertySources"]
    assert ChainMap(*(each["source"] for each in sources)) == {each: each for each in stems}
    assert len({each["name"] for each in sources}) == len(sources)


async def test_a_service_without_any_file_starts(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body={"Files": {"pay.yml": "a: 1"}, "Repository": "spring"})
    assert (await agent.ok(f"{GET}/mail/prod"))["propertySources"] == []


async def test_placeholders_are_filled_in_files_and_documents(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LEVEL", "of the agent")
    template = r"${url} ${LEVEL} ${LEVEL:info} ${no:${tls}} \${host} ${loop} ${hosts[0]}"
    files = {
        "application.yml": "host: a\ntls: true\nurl: //${host}/\nloop: ${loop}\nhosts: ['${host}']",
        "pay-prod.yml": "host: 'b: \\ ü'",
        "log.xml": template,
    }
    await agent.ok("PUT release/apply", body={"Files": files, "Repository": "spring"})
    for path, text in [
        ("*/default/main/log.xml", "//a/ ${LEVEL} info true ${host} ${loop} a"),
        ("pay/prod/main/log.xml", "//b: \\ ü/ "),
        ("pay/prod/main/log.xml?resolvePlaceholders=false", template),
        ("no-file-default.yml", "url: //a/\nloop: ${loop}\nhosts:\n- a\n"),
        ("pay-prod.yml", "url: '//b: \\ ü/'\n"),
        ("pay-prod.properties", "tls=true\n"),
        ("pay-prod.properties", "url=//b: \\\\ \\u00fc/\n"),
        ("pay-prod.json?resolvePlaceholders=false", "//${host}/"),
        ("pay/prod", "//${host}/"),  # the client fills these in
    ]:
        assert text in (await agent.send(f"{GET}/{path}")).text, path
    headers = {"X-Config-Token": ROOT, "Accept": "application/octet-stream"}
    as_bytes = await agent.http.get("/spring-config/pay/prod/main/log.xml", headers=headers)
    assert as_bytes.text == template


@pytest.mark.parametrize("value", ["${{v{0}}}", "${{v{0}}}" * 100], ids=["deep", "large"])
async def test_placeholders_are_bounded(agent: Guarded, value: str) -> None:
    lines = [f"v{at}: {value.format(at + 1)}" for at in range(100 if len(value) < 20 else 9)]
    files = {"application.yml": "\n".join(lines), "log.xml": "${v0}"}
    await agent.ok("PUT release/apply", body={"Files": files, "Repository": "spring"})
    answer = await agent.send(f"{GET}/pay/prod/main/log.xml")
    assert (answer.status_code, "resolvePlaceholders=false" in answer.text) == (400, True)


async def test_a_long_name_above_many_values_is_bounded(agent: Guarded) -> None:
    # The full name of each item repeats the long name.
    for count, status in (10, 200), (1000, 400):
        files = {
            "big/default.json": f'{{"{"k" * 20_000}": {[0] * count}}}',
            "big/a.yaml": "x: ${y}",
        }
        await agent.ok("PUT release/apply", body={"Files": files, "Repository": "big"})
        assert await agent.status(f"{GET}/big-a.json") == status
        assert await agent.status(f"{GET}/big-a.json?resolvePlaceholders=false") == 200


async def test_the_token_is_a_password_or_springs_header(agent: Guarded) -> None:
    token = await agent.token(key="config/base/:read")
    path = "/spring-config/base/prod"
    assert (await agent.http.get(path)).status_code == 403
    assert (await agent.http.get(path, auth=("any", token))).status_code == 200
    header = {"X-Config-Token": token}
    assert (await agent.http.get(path, headers=header)).status_code == 200
    assert (await agent.http.get("/v1/appconfig/base", headers=header)).status_code == 403
    for other in ("base,my-shop/prod", "my-shop-prod.yml", "my-shop/prod/main/logback.xml"):
        assert await agent.status(f"{GET}/{other}", token) == 403
    secret = {"Application": "base", "Name": "pw", "Value": "s3", "Secret": True}
    await agent.ok("PUT release/apply", body={"Set": [secret]})
    assert (await agent.ok(f"{GET}/base-prod.json"))["pw"] == "s3"
    assert await agent.status(f"GET {path}", token) == 403


async def test_concurrent_reads_do_not_share_a_revealed_secret(agent: Guarded) -> None:
    secret = {"Application": "base", "Name": "pw", "Value": "s3", "Secret": True}
    await agent.ok("PUT release/apply", body={"Set": [secret]})
    token = await agent.token(key="config/base/:read")
    for path in f"{GET}/base/prod", "GET appconfig/base":
        statuses = await asyncio.gather(*(agent.status(path, it) for it in [ROOT, token] * 5))
        assert statuses == [200, 403] * 5


async def test_an_override_reaches_the_group_of_its_profile(agent: Guarded) -> None:
    files = {"application.yml": "spring.profiles.group.prod: db", "pay.yml": "u: old"}
    override = {"Application": "pay", "Profile": "db", "Name": "u", "Value": "new"}
    await agent.ok("PUT release/apply", body={"Files": files, "Repository": "spring"})
    await agent.ok("PUT release/apply", body={"Set": [override]})
    for apps in "pay", "pay,base":
        [first, *_] = (await agent.ok(f"{GET}/{apps}/prod"))["propertySources"]
        assert first == {"name": "overrides", "source": {"u": "new"}}


async def test_a_read_without_profiles_reports_only_if_no_other_follows(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in "abc":
        await register(agent, name)
    monkeypatch.setattr(endpoints, "LATE_S", 3600)
    await agent.ok(f"{GET}/instance=a/my-shop/default")
    await agent.ok(f"{GET}/instance=b/my-shop-eu.json")
    assert await reports(agent, 1) == {"b": ["eu"]}
    await agent.ok(f"{GET}/instance=a/my-shop/prod")
    monkeypatch.setattr(endpoints, "LATE_S", 0)
    await agent.ok(f"{GET}/instance=c/my-shop/default")
    assert await reports(agent, 3) == {"a": ["prod"], "b": ["eu"], "c": ["default"]}


class Instances:
    """Records the requests to refresh. Paths below `/moved` get a redirect."""

    def __init__(self) -> None:
        self.port = 0
        self.asked = list[str]()

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            line = (await reader.readuntil(b"\r\n\r\n")).decode().partition(" HTTP")[0]
            self.asked.append(line)
            status = 307 if "/moved" in line else 200
            writer.write(b"HTTP/1.0 %d -\r\nLocation: /elsewhere\r\n\r\n" % status)

    async def start(self, agent: Guarded, name: str, place: str, profile: str, host: str) -> None:
        meta = {"config-refresh": place} if place else {}
        await register(agent, name, Address=host, Port=self.port, Meta=meta)
        await agent.ok(f"{GET}/instance={name}/my-shop/{profile}")


@pytest.fixture
async def instances() -> AsyncIterator[Instances]:
    found = Instances()
    async with await asyncio.start_server(found.answer, "127.0.0.1", 0) as server:
        found.port = server.sockets[0].getsockname()[1]
        yield found


async def allow_refreshing(agent: Guarded) -> None:
    settings = {"spring-refresh": {"networks": ["127.0.0.1/32"]}}
    agent.agent.write_config("refresh.json", {"plugins": {"settings": settings}})
    await agent.ok("PUT agent/reload")


async def test_only_changed_instances_are_asked_and_only_at_allowed_places(
    agent: Guarded, instances: Instances, caplog: pytest.LogCaptureFixture
) -> None:
    rows = [
        ("changed", "/changed/refresh", "prod", "127.0.0.1"),
        ("named", f":{instances.port}/named/refresh", "prod", "localhost"),
        ("moved", "/moved/refresh", "prod", "127.0.0.1"),
        ("same", "/same/refresh", "dev", "127.0.0.1"),
        ("silent", "", "prod", "127.0.0.1"),
        ("outside", "/outside/refresh", "prod", "127.0.0.2"),
        ("path", "/actuator/shutdown?/refresh", "prod", "127.0.0.1"),
        ("url", f"http://127.0.0.1:{instances.port}/refresh", "prod", "127.0.0.1"),
    ]
    for row in rows:
        await instances.start(agent, *row)
    await reports(agent, len(rows))
    listed = (await agent.ok("GET release/status/my-shop"))["Instances"]
    assert [each["Instance"] for each in listed if "Follows" not in each] == ["silent"]
    await agent.ok("PUT release/apply", body={"Files": FILES | CHANGE, "Now": True})
    await allow_refreshing(agent)  # like a new leader, it has not seen the release
    await until(lambda: caplog.text.count("Cannot ask") == 5 and len(instances.asked) >= 4)
    names = ("changed", "moved", "moved", "named")
    assert sorted(instances.asked) == [f"POST /{name}/refresh" for name in names]
    assert "127.0.0.2 is not in" in caplog.text


async def release_to_two_instances(
    agent: Guarded, instances: Instances, options: dict[str, object]
) -> int:
    """Start the instances "a" and "b", release a change, and return the release's number."""
    await allow_refreshing(agent)
    for name in "ab":
        await instances.start(agent, name, f"/{name}/refresh", "prod", "127.0.0.1")
    await reports(agent, 2)
    body = {"Files": FILES | CHANGE, **options}
    return int((await agent.ok("PUT release/apply", body=body))["Number"])


async def test_a_rollout_and_its_rollback_refresh_only_the_chosen_instance(
    agent: Guarded, instances: Instances
) -> None:
    rollout = {"Steps": ["id:a", "all"], "Bake": "1h"}
    number = await release_to_two_instances(agent, instances, {"Rollout": rollout})
    await until(lambda: instances.asked)
    assert (await agent.ok(f"{GET}/instance=a/my-shop/prod"))["version"] == str(number)
    await agent.until("release/status/my-shop", lambda it: it["Instances"][0]["Release"] == number)
    await agent.ok("PUT release/apply", body={"Rollback": {"Application": "my-shop"}})
    await until(lambda: len(instances.asked) > 1)
    assert instances.asked == ["POST /a/refresh"] * 2


async def test_a_release_of_a_second_application_refreshes_the_instance(
    agent: Guarded, instances: Instances
) -> None:
    await allow_refreshing(agent)
    await instances.start(agent, "a", "/a/refresh", "prod", "127.0.0.1")
    await instances.start(agent, "b", "/b/refresh", "prod", "127.0.0.1")
    await agent.ok(f"{GET}/instance=a/my-shop,base/prod")
    await agent.until("release/status/base", lambda it: it["Instances"])
    made = await agent.ok(
        "PUT release/apply", body={"Files": FILES | {"base/default.yaml": "a: 2"}}
    )
    assert [each["State"] for each in made["Applications"]] == ["running"]
    await until(lambda: instances.asked)
    assert instances.asked == ["POST /a/refresh"]


@pytest.mark.slow
async def test_a_paced_rollback_refreshes_each_instance_in_its_turn(
    agent: Guarded, instances: Instances
) -> None:
    number = await release_to_two_instances(agent, instances, {"Now": True})
    await until(lambda: len(instances.asked) == 2)
    for name in "ab":
        await agent.ok(f"{GET}/instance={name}/my-shop/prod")
    await agent.until(
        "release/status/my-shop",
        lambda it: {each["Release"] for each in it["Instances"]} == {number},
    )
    await agent.ok("PUT release/apply", body={"Rollback": {"Application": "my-shop"}})
    await until(lambda: len(instances.asked) == 3)
    first = instances.asked[-1].split("/")[1]
    await agent.ok(f"{GET}/instance={first}/my-shop/prod")
    await until(lambda: len(instances.asked) == 4, "the second instance's turn")
    assert sorted(instances.asked[2:]) == ["POST /a/refresh", "POST /b/refresh"]


@pytest.mark.parametrize("names", ["pay,kafka", "kafka,pay"])
async def test_a_second_application_brings_no_other_shared_files(
    agent: Guarded, names: str
) -> None:
    async def apply(price: int, **more: str) -> None:
        files = {
            "registry.yaml": "applications: [pay, kafka]",
            "application.yml": f"price: {price}\nspring.config.import: lib/tax.yml",
            "lib/tax.yml": f"tax: {price}",
            "kafka.yml": f"topic: {price}",
            **more,
        }
        await agent.ok("PUT release/apply", body={"Files": files, "Repository": "a", "Now": True})

    async def values(prefix: str = "") -> list[object]:
        sources = (await agent.ok(f"{GET}{prefix}/{names}/prod"))["propertySources"]
        merged = ChainMap(*(each["source"] for each in sources))
        return [merged.get(name) for name in ("price", "tax", "fee", "topic")]

    await apply(100)
    await apply(1, **{"application-prod.yml": "fee: 1"})
    assert await values() == [1, 1, 1, 1]
    await agent.ok("PUT release/apply", body={"Rollback": {"Application": "pay"}})
    for name in "pay", "kafka":
        await agent.register("n1", name)
    assert await values() == await values("/instance=pay") == [100, 100, None, 1]
    assert await values("/instance=kafka") == [1, 1, 1, 1]
