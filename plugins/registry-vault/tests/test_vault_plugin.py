"""The plugin in one agent, with a real Vault. `tests/plugins/test_vault.py` has a cluster."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
import registry_vault
from registry_vault import follower
from registry_vault.renewer import Renewer
from registry_vault.settings import Settings
from registry_vault.vault import ReadError, read_newest

from registry.features.appconfig.propose import plugin_api
from registry.features.appconfig.store import retention
from registry.features.appconfig.store.release_queries import ListReleases
from registry.testing import free_ports
from support.access.guarded import Guarded, guarded_agent, rules
from support.agents.programs import LASTING, fleet_of
from support.leaks.cluster import new_key, write_keys
from support.platforms.vault import Vault, running_vault
from support.timing.waiting import until

pytestmark = pytest.mark.slow

TOKEN = "7c1f6a52-93be-4d07-8a41-5e20c9d3b6f8"
KEY = new_key()
FILES = {"registry.yaml": "rollout: {bake: 1ms, grace: 1ms}", "web/default.yaml": "{}"}


@pytest.fixture(scope="module")
def shared_vault(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Vault]:
    with running_vault(tmp_path_factory.mktemp("vault")) as vault:
        yield vault


@pytest.fixture
def vault(shared_vault: Vault) -> Vault:
    shared_vault.ok("DELETE secret/metadata/web")
    return shared_vault


def path_of(app: str) -> dict[str, str]:
    return {"path": app, "application": app, "token": TOKEN}


@asynccontextmanager
async def server(vault: Vault, root: Path, *others: str) -> AsyncIterator[Guarded]:
    """Follows a path for each of `others` and for `web`, with a token that may release `web`."""
    async with guarded_agent(
        {"vault": registry_vault},
        ("-server", "-bootstrap"),
        root / "data",
        {"settings": {"vault": vault.settings(*map(path_of, (*others, "web")))}},
        secrets={"key_file": write_keys(root / "keys", KEY)},
    ) as agent:
        await until(agent.is_ready)
        if await agent.status("GET acl/token/self", TOKEN) != 200:
            policy = (await agent.issue(rules(key="config/web/:write"))).policy
            await agent.ok("PUT acl/token", body={"SecretID": TOKEN, "Policies": [{"ID": policy}]})
        yield agent


async def finding(agent: Guarded, text: str) -> str:
    return str(await agent.until("operator/findings", lambda it: text in str(it)))


async def serves(agent: Guarded, **values: object) -> None:
    await agent.until("appconfig/web", lambda it: it == values)


async def test_a_failed_version_stays_back_after_its_release_is_gone_and_a_restart(
    vault: Vault, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "STORED_BYTES_MAX", 300 << 10)  # four small releases
    async with server(vault, tmp_path) as agent, fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(2)
        vault.put("web", {"fatal": "yes"})
        await finding(agent, "rolled back for web, as release 2")
        for each in programs:
            await fleet.remove(each)
        for count in range(8):
            await fleet.apply({"web/default.yaml": f"count: {count}"})
        assert await agent.status("GET release/info/2") == 404
    async with server(vault, tmp_path) as agent:
        await finding(agent, "rolled back for web, as release 2")
        assert await agent.ok("GET appconfig/web") == {"count": 7}

        settings = msgspec.convert(vault.settings(path_of("web")), Settings)
        backup = read_newest(settings, settings.paths[0])
        vault.put("web", {"pin": "2"})
        await serves(agent, count=7, pin="2")
        monkeypatch.setattr(follower, "read_newest", lambda *_: backup)
        await finding(agent, "Version 1 of Vault's secret/web is older")
        assert await agent.ok("GET appconfig/web") == {"count": 7, "pin": "2"}


@pytest.mark.essential
async def test_fields_become_secrets_and_nothing_removes_them(vault: Vault, tmp_path: Path) -> None:
    vault.put("web", {"db": {"port": 5432, "tls": True}, "pin": "1"})
    db = {"port": "5432", "tls": "true"}
    async with server(vault, tmp_path) as agent:
        await agent.ok("PUT release/apply", body={"Files": FILES})
        await serves(agent, db=db, pin="1")
        vault.ok("POST secret/destroy/web", versions=[1])
        await finding(agent, "is deleted")
        vault.ok("DELETE secret/metadata/web")
        vault.put("web", {"pin": "2"})  # version 1 again
        await serves(agent, db=db, pin="2")
        vault.put("web", {"pin": "2"})
        await agent.until("release/list", lambda it: "secret/web v2" in str(it))
        vault.put("web", {"pin": "3", "keys": ["hunter2"]})
        assert "hunter2" not in await finding(agent, "must be text")
        vault.put("web", {"db": {"port": "new"}, "db.port": "old"})
        await finding(agent, "has two values")
        assert await agent.ok("GET appconfig/web") == {"db": db, "pin": "2"}
        lookup = partial(vault.ok, "POST auth/token/lookup", token=vault.token)
        await until(lambda: lookup()["data"].get("last_renewal"))


@pytest.mark.essential
async def test_the_token_limits_a_path_and_other_paths_go_on(vault: Vault, tmp_path: Path) -> None:
    vault.put("pay", {"pin": "1"})
    vault.put("web", {"pin": "2"})
    async with server(vault, tmp_path, "pay", "private", "typo") as agent:
        await agent.ok("PUT release/apply", body={"Files": FILES})
        await serves(agent, pin="2")
        found = await finding(agent, "secret/pay cannot be released to pay: Permission denied")
        assert "token read secret/private" in found
        assert "no version of secret/typo" in found
        assert "secret/pay" not in str(await agent.ok("GET release/list"))


async def test_a_version_does_not_share_the_fate_of_another_rollout(
    vault: Vault, tmp_path: Path
) -> None:
    async with server(vault, tmp_path) as agent, fleet_of(agent, FILES) as fleet:
        programs = await fleet.start(2)
        await fleet.baking(await fleet.apply(FILES | {"web/default.yaml": "pool: 2"}, LASTING))
        vault.put("web", {"pin": "1"})
        await finding(agent, "waits for another rollout")
        for each in programs:
            each.check = lambda program: "pool" not in program.values
        await until(lambda: all(each.values == {"pin": "1"} for each in programs))


async def test_a_correction_does_not_wait_behind_queued_files(vault: Vault, tmp_path: Path) -> None:
    files = FILES | {"registry.yaml": "rollout: {bake: 1h}"}
    async with server(vault, tmp_path) as agent, fleet_of(agent, files) as fleet:
        programs = await fleet.start(2)
        vault.put("web", {"pin": "1"})
        await fleet.baking(2)
        await fleet.apply(files | {"web/default.yaml": "pool: 2"})
        vault.put("web", {"pin": "2"})
        await until(lambda: any(each.values == {"pin": "2"} for each in programs))


async def test_the_history_is_not_read_while_nothing_is_new(
    vault: Vault, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(follower, "read_newest", looks := Mock(wraps=read_newest))
    monkeypatch.setattr(plugin_api, "ListReleases", reads := Mock(wraps=ListReleases))

    async def reads_after_a_whole_look() -> int:
        wanted = looks.call_count + 2
        await until(lambda: looks.call_count >= wanted)
        return reads.call_count

    vault.put("web", {"pin": "1"})
    async with server(vault, tmp_path) as agent:
        await agent.ok("PUT release/apply", body={"Files": FILES})
        await serves(agent, pin="1")
        assert 0 < await reads_after_a_whole_look() == await reads_after_a_whole_look()


async def test_a_short_period_is_renewed_between_two_looks(
    vault: Vault, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = vault.ok("POST auth/token/create", policies=["reader"], period="1h")
    monkeypatch.setattr(vault, "token", made["auth"]["client_token"])
    settings = vault.settings(path_of("web")) | {"interval_s": 3600}
    renewer = Renewer(Mock(settings=msgspec.convert(settings, Settings)))
    assert await renewer.look() == []
    assert 1000 < renewer.pause_s <= 1200
    assert vault.ok("POST auth/token/lookup", token=vault.token)["data"]["last_renewal"]


@pytest.mark.parametrize(
    "limits",
    [
        {"ttl": "2h", "renewable": False},
        {"period": "1h", "explicit_max_ttl": "2h"},
        {"ttl": "2h", "type": "batch"},
        {"ttl": "2h", "display_name": "capped"},
    ],
)
async def test_status_warns_before_the_last_end_of_the_token(
    vault: Vault, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits: dict[str, object]
) -> None:
    made = vault.ok("POST auth/token/create", policies=["reader"], **limits)
    if "display_name" in limits:  # the limit of the auth method, which no field of the token shows
        vault.ok("POST sys/auth/token/tune", default_lease_ttl="1h", max_lease_ttl="1h")
    monkeypatch.setattr(vault, "token", made["auth"]["client_token"])
    try:
        async with server(vault, tmp_path) as agent:
            await finding(agent, "token cannot be renewed beyond")
    finally:
        vault.ok("POST sys/auth/token/tune", default_lease_ttl="768h", max_lease_ttl="768h")


def test_an_absent_vault_is_named(vault: Vault) -> None:
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    settings = msgspec.convert(vault.settings(path_of("web")) | {"url": url}, Settings)
    with pytest.raises(ReadError, match=f"Vault at {url} cannot be reached"):
        read_newest(settings, settings.paths[0])


def test_the_token_file_is_read_each_time(vault: Vault, tmp_path: Path) -> None:
    file = tmp_path / "token"
    changes = {"vault_token": "", "vault_token_file": str(file)}
    settings = msgspec.convert(vault.settings(path_of("web")) | changes, Settings)
    vault.put("web", {"pin": "1"})
    with pytest.raises(ReadError, match="No such file"):
        read_newest(settings, settings.paths[0])
    file.write_text(f"{vault.token}\nmore")
    with pytest.raises(ReadError, match="not one line"):
        read_newest(settings, settings.paths[0])
    file.write_text(f"{vault.token}\n")
    assert read_newest(settings, settings.paths[0]).data == {"pin": "1"}


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"url": "vault:8200"}, "url must be"),
        ({"url": "https://me:hunter2@vault"}, "without a password"),
        ({"vault_token": ""}, "set either"),
        ({"vault_token_file": "token"}, "set either"),
        ({"paths": [path_of("web") | {"profiles": "prod"}]}, "unknown field"),
    ],
)
def test_wrong_settings_are_refused(changes: dict[str, object], error: str) -> None:
    valid = {"url": "https://vault", "vault_token": "t", "paths": []}
    with pytest.raises(msgspec.ValidationError, match=error):
        msgspec.convert(valid | changes, Settings)


async def test_a_path_waits_until_its_application_exists(vault: Vault, tmp_path: Path) -> None:
    vault.put("web", {"pin": "1"})
    async with server(vault, tmp_path) as agent:
        found = await finding(agent, "secret/web cannot be released to web: there is no app")
        assert "-force" not in found
        await agent.ok("PUT release/apply", body={"Files": FILES})
        await serves(agent, pin="1")
