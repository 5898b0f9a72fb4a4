"""`{cipher}` values on a real agent. `tests/clients` tries RSA keys with Spring's own server."""

import asyncio
import sys
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec
import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import registry_spring_config
from registry_spring_config import decrypter
from registry_spring_config.settings import Settings

from support.access.guarded import ROOT, Guarded, guarded_agent

#: From the `/encrypt` of Spring's server, with this `encrypt.key` and the salt `cafe`.
KEY, PLAIN = "clé 1", "s3 cr3t"
ENCRYPTED = "52055c15a1e410048eb0c151a89463ccbf2455c784aa5387a165853df490b271"
VALUE = f"{{cipher}}{ENCRYPTED}"
FILES = {
    "application.yml": f"db: {{user: app, password: '{VALUE}'}}",
    "log.xml": "<password>${db.password}</password>",
}
PATHS = ("/prod", "-prod.yml", "-prod.json", "-prod.properties", "/prod/main/log.xml")
INVALID = {"db.user": "app", "invalid.db.password": "<n/a>"}


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Guarded]:
    (tmp_path / "key").write_text(f"{KEY}\n")
    (tmp_path / "other").write_text("another key")
    keys = {
        "shop": {"file": str(tmp_path / "key"), "salt": "cafe"},
        "wrong": {"file": str(tmp_path / "other"), "salt": "cafe"},
    }
    settings = {"spring-config": {"keys": keys, "decrypted_by_clients": ["raw"]}}
    plugins = {"spring-config": registry_spring_config}
    async with guarded_agent(plugins, selection={"settings": settings}) as running:
        for name in "shop", "wrong", "keyless", "raw":
            files = FILES | {"registry.yaml": f"applications: [{name}]"}
            await running.ok("PUT release/apply", body={"Files": files, "Repository": name})
        yield running


async def values(agent: Guarded, path: str, *token: str) -> Any:
    return (await agent.ok(f"GET /spring-config/{path}", *token))["propertySources"][0]["source"]


def secrets_rule(prefix: str) -> str:
    return f'key_prefix "config/{prefix}" {{ policy = "read", secrets = "read" }}'


async def test_only_a_token_that_may_read_secrets_gets_the_plain_text(
    agent: Guarded, caplog: pytest.LogCaptureFixture
) -> None:
    plain = 'key_prefix "config/" { policy = "read" }'
    denial = 'key_prefix "config/shop/default/db/" { policy = "read", secrets = "deny" }'
    for rules, is_allowed in [
        ([secrets_rule("shop/")], True),
        ([secrets_rule("shop/default/"), secrets_rule("shop/profile/prod/")], True),
        ([plain], False),
        ([secrets_rule("shop/"), denial], False),
        ([plain, secrets_rule("wrong/")], False),
        ([plain, secrets_rule("shop/default/"), secrets_rule("shop/profile/dev/")], False),
    ]:
        token = (await agent.issue(*rules)).secret
        for path in PATHS:
            answer = await agent.send(f"GET /spring-config/shop{path}", token)
            found = answer.status_code, PLAIN in answer.text, ENCRYPTED in answer.text
            assert found == (200, is_allowed, False), (rules, path)
    assert await values(agent, "shop/prod", token) == INVALID
    assert "lacks read-secret" in caplog.text
    assert PLAIN not in caplog.text
    assert KEY not in caplog.text


@pytest.mark.essential
@pytest.mark.slow
async def test_a_right_in_this_datacenter_decrypts_nothing_of_another(agent: Guarded) -> None:
    here = {"Name": "here", "Rules": secrets_rule("shop/"), "Datacenters": ["dc1"]}
    everywhere = {"Name": "everywhere", "Rules": 'key_prefix "config/" { policy = "read" }'}
    links = [{"ID": (await agent.ok("PUT acl/policy", body=it))["ID"]} for it in (here, everywhere)]
    token = (await agent.ok("PUT acl/token", body={"Policies": links}))["SecretID"]
    async with guarded_agent(
        tokens={"agent": ROOT, "replication": ROOT},
        datacenter="dc2",
        primary_datacenter="dc1",
        retry_join_wan=[f"127.0.0.1:{agent.ports.serf_wan}"],
    ) as other:
        await other.until("acl/policy/name/everywhere")
        files = FILES | {"registry.yaml": "applications: [shop]"}
        await other.ok("PUT release/apply", body={"Files": files, "Repository": "shop"})
        await agent.until("catalog/nodes?dc=dc2")
        for path in PATHS:
            for name in "dc1", "dc2":
                answer = await agent.send(f"GET /spring-config/shop{path}?dc={name}", token)
                assert (answer.status_code, PLAIN in answer.text) == (200, name == "dc1"), path


async def test_no_profile_reads_the_file_of_a_listed_application(agent: Guarded) -> None:
    files = {
        "registry.yaml": "applications: [shop, shop-admin]",
        "shop.yml": "a: 1",
        "shop-admin.yml": FILES["application.yml"],
        "shop-admin.txt": VALUE,
        "log.xml": FILES["log.xml"],
    }
    await agent.ok("PUT release/apply", body={"Files": files, "Repository": "shop"})
    shop = await agent.issue(secrets_rule("shop/"))
    admin = await agent.issue(secrets_rule("shop-admin/"))
    for path in (
        *(f"/spring-config/APP{each}".replace("prod", "admin") for each in PATHS),
        "/spring-config/APP/admin/main",
        "/spring-config/APP/admin/main/APP.txt",
        "appconfig/APP?profile=admin",
        "kv/_appconfig/APP/admin/-/keys/db/password?raw",
    ):
        for app, token in ("shop", shop), ("shop-admin", admin):
            text = (await agent.send(f"GET {path.replace('APP', app)}", token.secret)).text
            assert (PLAIN in text or ENCRYPTED in text) == (token is admin), (app, path, text)
    assert await agent.status("GET /spring-config/shop/admin/main/shop-admin.yml") == 404


async def test_each_repository_has_its_own_key(
    agent: Guarded, caplog: pytest.LogCaptureFixture
) -> None:
    assert await values(agent, "shop/prod") == {"db.user": "app", "db.password": PLAIN}
    assert await values(agent, "raw/prod") == {"db.user": "app", "db.password": VALUE}
    for name, reason in ("wrong", "key of 'wrong' does not fit"), ("keyless", "lacks 'keyless'"):
        assert await values(agent, f"{name}/prod") == INVALID
        document = await agent.ok(f"GET /spring-config/{name}-prod.json")
        assert document == {"db": {"user": "app"}, "invalid.db.password": "<n/a>"}
        assert caplog.text.count(reason) == 1


async def test_a_plan_warns_that_an_encrypted_value_needs_a_key(agent: Guarded) -> None:
    for path, text, is_encrypted in [
        ("application.yml", FILES["application.yml"], True),
        ("new-prod.properties", f"db.password={VALUE}", True),
        ("new/default.json", f'{{"db": {{"password": "{VALUE}"}}}}', True),
        ("application.yml", f"cipher: aes  # was {VALUE}", False),
    ]:
        files = {path: text, "registry.yaml": "applications: [new]"}
        plan = await agent.ok("PUT release/plan", body={"Files": files, "Repository": "new"})
        start = f"{path}: the encrypted text of db.password needs this repository's key"
        assert [each.startswith(start) for each in plan["Warnings"]] == [True] * is_encrypted


async def test_the_work_of_one_answer_is_bounded(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(decrypter, "VALUES_MAX", 0)
    assert await values(agent, "shop/prod") == INVALID


async def test_slow_decrypting_leaves_the_agent_its_threads(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop = asyncio.get_running_loop()
    has_begun = asyncio.Event()
    may_end = threading.Event()

    def decrypt(*_: object) -> str:
        loop.call_soon_threadsafe(has_begun.set)
        return PLAIN if may_end.wait(5) else "no other thread has run"

    monkeypatch.setattr("registry_spring_config.ciphers.Key.decrypt", decrypt)
    loop.set_default_executor(ThreadPoolExecutor(1))
    async with asyncio.TaskGroup() as group:
        reading = group.create_task(values(agent, "shop/prod"))
        await has_begun.wait()
        await asyncio.to_thread(may_end.set)
    assert reading.result()["db.password"] == PLAIN


async def test_a_reload_reads_the_key_again(agent: Guarded, tmp_path: Path) -> None:
    (tmp_path / "other").write_text(KEY)
    await agent.ok("PUT agent/reload")
    assert (await values(agent, "wrong/prod"))["db.password"] == PLAIN


@pytest.mark.parametrize(
    ("content", "fields", "error"),
    [
        (b"hunter2", {"file": "/none"}, "cannot read /none"),
        (b"\n", {}, "is empty"),
        (b"hunter2", {"salt": "pepper"}, "hexadecimal"),
        (b"hunter2", {"alias": "a"}, "unknown field"),
        (b"-----BEGIN PUBLIC KEY-----\nhunter2", {}, "no private RSA key"),
        (b"\x30\x82hunter2", {}, "password_file does not fit"),
        (b"\xfe\xed\xfe\xedhunter2", {}, "keytool"),
    ],
)
def test_a_bad_key_is_refused(
    tmp_path: Path, content: bytes, fields: dict[str, str], error: str
) -> None:
    (tmp_path / "key").write_bytes(content)
    with pytest.raises(msgspec.ValidationError, match=error) as raised:
        msgspec.convert({"keys": {"shop": {"file": str(tmp_path / "key"), **fields}}}, Settings)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("denied", "path", "applications", "is_allowed"),
    [
        ("shop", "shop-prod/default", "[shop*]", False),
        ("shop-prod", "shop/prod", "[shop*]", False),
        ("shop", "shop-prod/default", "[shop, shop-prod]", True),
        ("shop-admin", "shop/prod", "[shop*]", True),
    ],
)
async def test_denied_secrets_are_not_decrypted_under_a_files_other_name(
    agent: Guarded, denied: str, path: str, applications: str, is_allowed: bool
) -> None:
    files = {
        "application.yml": "a: 1",
        "shop-prod.yml": f"password: '{VALUE}'",
        "registry.yaml": f"applications: {applications}",
    }
    await agent.ok("PUT release/apply", body={"Files": files, "Repository": "shop"})
    denial = f'key_prefix "config/{denied}/" {{ policy = "read", secrets = "deny" }}'
    token = (await agent.issue(secrets_rule(""), denial)).secret
    assert await values(agent, path) == {"password": PLAIN}
    assert (PLAIN in str(await values(agent, path, token))) == is_allowed
