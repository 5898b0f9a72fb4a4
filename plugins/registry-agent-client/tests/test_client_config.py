"""The configuration: changes, rejections, the file on disk, and reports."""

import asyncio
import base64
import os
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Literal

import msgspec
import pydantic
import pytest
from registry_agent_client import (
    ConfigRejected,
    Lifespan,
    Refused,
    Registry,
    SyncRegistry,
    Unavailable,
)
from registry_agent_client.conversion import convert

from registry.client import Client
from registry.testing.agent_thread import agent_thread
from support.network.cable import Cable
from support.timing.waiting import until


@dataclass
class Settings:
    port: int


def set_port(agent: Client, app: str, port: object, prod: object = None, **more: Any) -> int:
    """Release a default port, and perhaps one for the profile prod. Returns the number."""
    files = {f"{app}/default.yaml": f"port: {port}"}
    files |= {f"{app}/prod.yaml": f"port: {prod}"} if prod else {}
    return apply(agent, Repository=app, Files=files, **more)


def apply(agent: Client, **body: Any) -> int:
    body["Now"] = "Rollout" not in body
    return agent.put("/v1/release/apply", json_body=body).json()["Number"]


def reported_releases(agent: Client, app: str) -> list[int | None]:
    instances = agent.get(f"/v1/release/status/{app}").json()["Instances"]
    return [each.get("Release") for each in instances]


async def test_it_follows_changes_and_keeps_the_last_good_one(
    registry: Registry, agent: Client, cable: Cable, name: str
) -> None:
    set_port(agent, name, "1", prod="2")
    settings = await registry.config(name, profile="prod", into=Settings)
    changes = settings.changes()
    assert await anext(changes) == settings.value == Settings(2)

    set_port(agent, name, "1", prod="http")
    await until(lambda: settings.error)
    assert "does not fit Settings: Expected `int`, got `str` - at `$.port`" in settings.error
    cable.cut()
    await until(lambda: "no answer from the agent" in settings.error)
    assert settings.value == Settings(2)

    set_port(agent, name, "1", prod="3")
    cable.mend()
    assert await anext(changes) == Settings(3)
    assert settings.error == ""
    await changes.aclose()


async def test_it_starts_from_a_private_file(
    agent: Client, cable: Cable, name: str, tmp_path: Path
) -> None:
    async def start(**options: Any) -> Any:
        async with Registry(cable.address, timeout=0) as registry:
            return await registry.config(name, into=Settings, **options)

    set_port(agent, name, "http")
    with pytest.raises(ConfigRejected, match=f"of {name} does not fit Settings"):
        await start()
    set_port(agent, name, "1")
    await start(on_disk=False)
    assert not (tmp_path / "cache").exists()
    await start()
    (file,) = (tmp_path / "cache").iterdir()
    assert (file.stat().st_mode & 0o777, file.parent.stat().st_mode & 0o777) == (0o600, 0o700)

    set_port(agent, name, "http")
    rejecting = await start()
    assert (rejecting.value, "does not fit" in rejecting.error) == (Settings(1), True)

    apply(agent, Remove=name, Force=True)
    with pytest.raises(Refused, match="404"):
        await start()

    cable.cut()
    assert (await start()).value == Settings(1)
    async with Registry("127.0.0.1:1", timeout=0) as of_another_cluster:
        with pytest.raises(Unavailable):
            await of_another_cluster.config(name, into=Settings)
    async with Registry("127.0.0.1:1", cache_any_agent=True) as new_container:
        moved = await new_container.config(name, into=Settings, instance="on-another-host")
        assert moved.value == Settings(1)
    with pytest.raises(Unavailable):
        await start(profile="prod")
    for spoil in (lambda: file.chmod(0o666), lambda: (file.chmod(0o600), file.write_text("{"))):
        spoil()
        with pytest.raises(Unavailable):
            await start()


async def test_it_works_without_a_place_on_disk(
    agent: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    set_port(agent, name, "1")
    async with Registry(agent.settings.address, cache_dir=os.devnull) as registry:
        assert (await registry.config(name)).value == {"port": 1}
    assert "cannot save the configuration; set REGISTRY_CACHE_DIR" in caplog.text


async def test_a_later_service_becomes_its_instance(
    registry: Registry, agent: Client, name: str
) -> None:
    set_port(agent, name, "1")
    settings = await registry.config(name, into=Settings)
    async with registry.service(name, id="one", ttl="1h"):
        await until(lambda: agent.get(f"/v1/health/service/{name}", {"passing": True}).json())
        await until(lambda: reported_releases(agent, name) == [settings.release])
        set_port(agent, name, 2, Rollout={"Bake": "1h", "Timeout": "1h"})
        await until(lambda: settings.value == Settings(2))


async def test_a_call_for_each_request_follows_only_once(
    registry: Registry, agent: Client, name: str
) -> None:
    set_port(agent, name, "1")
    first, second = await asyncio.gather(*(registry.config(name, into=Settings) for _ in range(2)))
    assert first is second is not await registry.config(name)


async def test_it_keeps_its_value_while_the_application_is_unknown(
    registry: Registry, agent: Client, name: str
) -> None:
    set_port(agent, name, "1")
    port = {"Application": name, "Name": "port"}
    apply(agent, Set=[port | {"Value": "2"}])
    settings = await registry.config(name, into=Settings, instance="one")
    apply(agent, Unset=[port])
    await until(lambda: settings.value == Settings(1))
    apply(agent, Remove=name, Force=True)
    await until(lambda: "404" in settings.error)
    assert settings.value == Settings(1)
    set_port(agent, name, "3")
    await until(lambda: (settings.value, settings.error) == (Settings(3), ""))


async def test_it_reports_its_release_and_a_rejection(
    registry: Registry, agent: Client, cable: Cable, name: str
) -> None:
    release = partial(set_port, agent, name)

    async def reported(number: int, error: str = "") -> None:
        def reports() -> list[tuple[int, str]]:
            instances = agent.get(f"/v1/release/status/{name}").json()["Instances"]
            return [(each.get("Release"), each.get("Error") or "") for each in instances]

        await until(lambda: reports() == [(number, error)])
        assert (settings.release, bool(settings.error)) == (number, bool(error))
        (report,) = agent.get(f"/v1/release/status/{name}").json()["Instances"]
        served = agent.get(f"/v1/appconfig/{name}").headers["x-registry-digest"]
        assert report["Profiles"] == ["a", "b"]
        assert report["State"] == ("rejected" if error else "applied")
        assert (report["Digest"] == served) == (not error)

    first = release(1)
    settings = await registry.config(name, into=Settings, instance=name, profile="a,b")
    await until(lambda: b"/running" in cable.sent, "a report before the registration")
    async with registry.service(name, id=name, ttl="60ms"):
        await reported(first)
        bad = release("http")
        await reported(first, "invalid: port")
        assert settings.error.startswith(f"release {bad} of {name} does not fit Settings")
        last = release(2)
        await reported(last)
        agent.put(f"/v1/agent/service/deregister/{name}")  # and its report with it
        cable.sent.clear()
        await until(lambda: b"/running" in cable.sent, "a report after the new registration")
        await reported(last)


async def test_a_new_configuration_is_checked_before_it_is_reported(
    registry: Registry, agent: Client, cable: Cable, name: str
) -> None:
    release = partial(set_port, agent, name)

    first = release(1)
    settings = await registry.config(name, into=Settings)
    async with registry.service(name, id=name, ttl="1h", check=lambda: settings.value.port == 1):
        await until(lambda: reported_releases(agent, name) == [first])
        cable.sent.clear()
        bad = release(2)
        await until(lambda: reported_releases(agent, name) == [bad])
        assert cable.sent.index(b'"critical"') < cable.sent.rindex(b"/running")


async def test_a_report_that_the_servers_have_lost_is_repeated(
    registry: Registry, agent: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry_agent_client.config.REPEAT_S", 0.02)
    number = set_port(agent, name, 1)
    async with registry.service(name, id=name, ttl="1h"):
        await registry.config(name)
        await until(lambda: reported_releases(agent, name) == [number])
        # As after a restore, the servers have an older report, and the client sees no change.
        agent.put(f"/v1/appconfig/{name}/running", json_body={"Instance": name})
        await until(lambda: reported_releases(agent, name) == [number])


async def test_a_lifespan_reports_only_after_it_has_registered(
    agent: Client, cable: Cable, name: str
) -> None:
    set_port(agent, name, "1")
    # The check runs in a thread before the registration, which lets an early report go first.
    lifespan = Lifespan(
        name, into=Settings, check=lambda: True, client=lambda: Registry(cable.address)
    )
    async with lifespan():
        await until(lambda: b"/running" in cable.sent, "a report")
        assert cable.sent.index(b"/service/register") < cable.sent.index(b"/running")


async def test_a_canary_is_saved_only_after_its_promotion(
    registry: Registry, agent: Client, name: str, tmp_path: Path
) -> None:
    release = partial(set_port, agent, name)

    def on_disk() -> int | None:
        (file,) = (tmp_path / "cache").glob("*.json")
        return msgspec.json.decode(file.read_bytes())["release"]

    first = release(1)
    canary = {"Bake": "1h", "Timeout": "1h"}
    async with registry.service(name, id=name, ttl="1h"):
        settings = await registry.config(name, into=Settings)
        await until(lambda: agent.get(f"/v1/health/service/{name}", {"passing": True}).json())
        await until(lambda: reported_releases(agent, name) == [first])
        bad = release(2, Rollout=canary)
        await until(lambda: settings.release == bad)
        assert on_disk() == first
        apply(agent, Rollback={"Application": name})
        await until(lambda: settings.value == Settings(1))

        release(1)
        apply(agent, Resume=name)
        good = release(3, Rollout=canary)
        await until(lambda: settings.release == good)
        assert agent.put(f"/v1/release/purge/{good}", accept=(409,)).status == 409
        agent.put(f"/v1/release/promote/{name}")
        await until(lambda: on_disk() == good)


async def test_rollouts_try_a_registered_reader(
    registry: Registry, agent: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def outcome(port: str, page: str, *, is_resumed: bool = False) -> Any:
        files = {f"{name}/default.yaml": f"port: {port}", f"{name}/page.html": page}
        number = apply(
            agent,
            **({"Resume": name} if is_resumed else {"Repository": name, "Files": files}),
            Rollout={"Bake": "1ms", "Timeout": "1h"},
        )
        path = f"/v1/release/rollout/{name}?release={number}"
        await until(lambda: agent.get(path).json()["State"] != "running")
        rollout = agent.get(path).json()
        return rollout["State"], [each["State"] for each in rollout["Instances"]]

    monkeypatch.setattr("registry_agent_client.services.HEARTBEAT_S_MAX", 0.05)
    first = set_port(agent, name, "1")
    async with registry.service(name, port=80, ttl="1h"):
        await registry.config(name, into=Settings)
        await until(lambda: reported_releases(agent, name) == [first])
        for is_resumed in (False, True):
            assert await outcome("none", "", is_resumed=is_resumed) == ("failed", ["rejected"])
        assert await outcome("1", "a file that it does not read") == ("promoted", ["applied"])


def test_synchronous_code_follows_changes(agent: Client, name: str) -> None:
    set_port(agent, name, "1")
    with SyncRegistry(agent.settings.address) as registry:
        settings = registry.config(name, into=Settings)
        changes = settings.changes()
        assert next(changes) == Settings(1)
        set_port(agent, name, "2")
        assert next(changes) == settings.value == Settings(2)
    assert list(changes) == []


class Level(msgspec.Struct):
    password: Literal["a", "b"]


class Model(pydantic.BaseModel):
    password: int


@dataclass
class Validated:
    password: str

    def __post_init__(self) -> None:
        {"known": 1}[self.password]


@pytest.mark.parametrize(
    ("into", "reason"),
    [
        (Level, "Invalid enum value '…' - at `$.password`"),
        (Model, "password: Input should be a valid integer, unable to parse string as an integer"),
        (Validated, "'…'"),
    ],
)
def test_a_rejection_shows_no_value(into: type, reason: str) -> None:
    with pytest.raises(ConfigRejected) as raised:
        convert(b'{"password": "it\'s \\"secret\\""}', into)
    assert str(raised.value) == f"does not fit {into.__name__}: {reason}"
    assert raised.value.__context__ is None


@dataclass
class Database:
    url: str

    def __post_init__(self) -> None:
        if "s3cr3t" in self.url:
            raise ValueError(f"cannot connect to {self.url}")


@dataclass
class WithDatabase:
    db: Database


class ModelWithDatabase(pydantic.BaseModel):
    db: Database


@pytest.mark.parametrize("into", [WithDatabase, ModelWithDatabase])
@pytest.mark.parametrize(
    ("db", "error"), [("{url: 'pg://u:s3cr3t@db'}", "invalid: db"), ("{a: 1}", "missing: db")]
)
async def test_the_text_of_a_rejection_stays_in_the_program(
    registry: Registry, agent: Client, cable: Cable, name: str, into: type, db: str, error: str
) -> None:
    apply(agent, Repository=name, Files={f"{name}/default.yaml": "db: {url: good}"})
    async with registry.service(name, id=name, ttl="1h"):
        settings = await registry.config(name, into=into)
        apply(agent, Repository=name, Files={f"{name}/default.yaml": f"db: {db}"})
        status = f"/v1/release/status/{name}"
        await until(
            lambda: [it.get("Error") for it in agent.get(status).json()["Instances"]] == [error]
        )
        assert ("s3cr3t" in settings.error) == ("s3cr3t" in db)
        assert b"s3cr3t" not in cable.sent


async def test_a_plain_class_is_refused_by_name(registry: Registry) -> None:
    with pytest.raises(ValueError, match="to Event: make it a dataclass"):
        await registry.config("web", into=asyncio.Event)


@pytest.mark.parametrize("kind", [ValueError, KeyboardInterrupt])
async def test_a_crash_rejects_a_canary(
    agent: Client, name: str, kind: type[BaseException]
) -> None:
    first = set_port(agent, name, "1")
    with (
        SyncRegistry(agent.settings.address, cache_dir=os.devnull) as registry,
        suppress(kind),
        registry.service(name, id=name, ttl="1h"),
    ):
        settings = registry.config(name)
        await until(lambda: agent.get(f"/v1/health/service/{name}", {"passing": True}).json())
        await until(lambda: reported_releases(agent, name) == [first])
        number = set_port(agent, name, 2, Rollout={"Bake": "1h", "Timeout": "1h", "Grace": "1h"})
        await until(lambda: settings.release == number)
        raise kind("a secret")
    path = f"/v1/release/rollout/{name}?release={number}"
    if kind is ValueError:
        await until(lambda: agent.get(path).json()["State"] == "failed")
        (tried,) = agent.get(path).json()["Instances"]
        assert tried["Error"] == "ValueError"
    else:
        assert not any(each["Error"] for each in agent.get(path).json()["Instances"])
        apply(agent, Remove=name, Force=True)


async def test_a_profile_that_selects_nothing_is_logged_once(
    registry: Registry, agent: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    set_port(agent, name, "1", prod="2")
    await registry.config(name, profile="prod", into=Settings)
    assert "selects no file" not in caplog.text
    settings = await registry.config(name, profile="prood", into=Settings)
    set_port(agent, name, "3", prod="2")
    await until(lambda: settings.value == Settings(3))
    assert caplog.text.count('"prood" selects no file and no value; did you mean prod?') == 1


@pytest.fixture
def guarded(tmp_path):
    (key_file := tmp_path / "secrets.keys").write_text(base64.b64encode(bytes(32)).decode())
    key_file.chmod(0o600)
    acl = {"enabled": True, "tokens": {"master": "root"}}
    with agent_thread(config={"acl": acl, "secrets": {"key_file": str(key_file)}}) as running:
        yield Client(running.client.settings._replace(token="root"))


async def test_secrets_are_saved_only_on_request(guarded, name, tmp_path):
    async def saved_after(**options):
        async with Registry(guarded.settings.address, token="root") as registry:
            await registry.config(name, **options)
        return len(list((tmp_path / "cache").glob("*.json")))

    set_port(guarded, name, "1")
    assert await saved_after() == 1
    apply(guarded, Set=[{"Application": name, "Name": "password", "Value": "x", "Secret": True}])
    assert await saved_after() == 0
    assert await saved_after(on_disk="secrets") == 1
    with pytest.raises(ValueError, match="on_disk must be"):
        await saved_after(on_disk="off")


async def test_a_copy_of_0_14_counts_for_any_agent(agent, name, tmp_path):
    set_port(agent, name, "1")
    async with Registry(agent.settings.address) as registry:
        await registry.config(name)
    (file,) = (tmp_path / "cache").glob("*.json")
    saved = msgspec.json.decode(file.read_bytes())
    file.write_bytes(msgspec.json.encode({each: saved[each] for each in ("body", "release")}))
    async with Registry("127.0.0.1:1", timeout=0) as registry:
        assert (await registry.config(name)).value == {"port": 1}
