"""Secret values, from the HTTP API and the command line down to the files of the servers."""

from __future__ import annotations

import asyncio
import gzip
import json
import logging
import os
import re
import zlib
from base64 import b64encode
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event
from typing import Any, NamedTuple

import pytest

from registry.builtins import registry_key_services
from registry.cli.main import main
from registry.errors import ConfigError, SecretUnavailable
from registry.hooks import (
    Change,
    ChangeSink,
    KeyService,
    KvValidator,
    KvWrite,
    WriteRefused,
    hookimpl,
)
from registry.server import long_reads
from registry.server.secrets.encryption import Encryptor
from registry.server.writing import reencryption
from registry.testing.agent_thread import agent_thread
from registry.testing.process import wait_until
from support.access.guarded import ACL, ROOT, GuardedThread, guarded_thread
from support.agents.data_files import files_in
from support.leaks.cluster import guarded_cluster, new_key, write_keys

TEXT = os.urandom(12).hex()  # random, so that compression cannot hide it in a file
ENCODED = b64encode(TEXT.encode()).decode()
SERVER = ("-server", "-bootstrap")


class CarelessPlugin:
    """Keeps all changes, and quotes values in its refusals and exceptions."""

    def __init__(self) -> None:
        self.changes: dict[str, Any] = {}

    @hookimpl
    def registry_change_sinks(self) -> list[ChangeSink]:
        async def deliver(context: object, changes: Sequence[Change]) -> None:
            self.changes.update((each.key, each.value) for each in changes)

        return [ChangeSink(name="all", deliver=deliver)]

    @hookimpl
    def registry_kv_validators(self) -> list[KvValidator]:
        def validate(writes: Sequence[KvWrite]) -> None:
            write = writes[-1]
            raise (WriteRefused if "refused" in write.key else ValueError)(repr(write.value))

        return [KvValidator(name="v", validate=validate, prefix="vault/bad/", on_failure="refuse")]


class World(NamedTuple):
    root: Path
    agents: list[GuardedThread]
    plugin: CarelessPlugin
    writer: str  # a token that writes all keys, without read-secret
    reader: str  # a token that reads all keys, with read-secret


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    root, plugin = tmp_path_factory.mktemp("secrets"), CarelessPlugin()
    with guarded_cluster(root, {"careless": plugin}) as agents:
        writer = agents[0].issue('key_prefix "" { policy = "write" }').secret
        reader = agents[0].issue('key_prefix "" {\npolicy = "read"\nsecrets = "read"\n}').secret
        yield World(root, agents, plugin, writer, reader)


@pytest.fixture
def agent(world: World) -> GuardedThread:
    return world.agents[1]


def shown(agent: GuardedThread, key: str, token: str = ROOT) -> tuple[str | None, bool]:
    entry = agent.ok(f"GET /v1/kv/{key}", token)[0]
    return entry["Value"], entry.get("Secret", False)


def op(verb: str, key: str, **fields: Any) -> dict[str, Any]:
    return {"KV": {"Verb": verb, "Key": key, **fields}}


def files(directory: Path) -> bytes:
    return b"".join(path.read_bytes() for path in files_in(directory))


def inflated(content: bytes) -> bytes:
    """The content, and all compressed objects of releases in it."""
    parts = [content]
    for header in re.finditer(b"\x78\x9c", content):
        with suppress(zlib.error):
            parts.append(
                zlib.decompressobj().decompress(content[header.start() : header.end() + 4096])
            )
    return b"".join(parts)


def with_secrets(app: str, default: str = "{}", **secrets: str) -> dict[str, Any]:
    """The body of a release."""
    return {
        "Files": {"registry.yaml": "references: true", f"{app}/default.yaml": default},
        "Set": [
            {"Application": app, "Name": name, "Value": value, "Secret": True}
            for name, value in secrets.items()
        ],
    }


def test_only_read_secret_shows_the_value(world: World) -> None:
    for agent in world.agents:
        key = f"shown/{agent.name}"
        agent.ok(f"PUT /v1/kv/{key}?secret", world.writer, TEXT)
        for token, value in ((world.writer, None), (world.reader, ENCODED)):
            for form in ("", "?recurse", "?consistent"):
                assert shown(agent, key + form, token) == (value, True)
            found = agent.ok("PUT /v1/txn", token, [op("get", key), op("get-tree", key)])
            assert [each["KV"]["Value"] for each in found["Results"]] == [value, value]
        for token, value in ((world.writer, None), (ROOT, ENCODED)):
            found = agent.ok(
                "PUT /v1/txn", token, [op("delete", "none"), op("get", key, Value="YQ==")]
            )
            assert found["Results"][0]["KV"]["Value"] == value
        assert agent.send(f"GET /v1/kv/{key}?raw", world.reader).text == TEXT
        assert agent.send(f"GET /v1/kv/{key}?raw", world.writer).status == 403


def test_secrets_in_a_long_listing(
    world: World, agent: GuardedThread, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_reads, "FIRST_SLICE_S", 0)
    agent.ok(
        "PUT /v1/txn",
        body=[op("set", f"long/{n:02}", Value=ENCODED, Secret=n > 9) for n in range(64)],
    )
    for token, value in ((world.writer, None), (world.reader, ENCODED)):
        entries = agent.ok("GET /v1/kv/long/?recurse", token)
        assert [each["Value"] for each in entries] == [ENCODED] * 10 + [value] * 54
    agent.ok("DELETE /v1/kv/long/?recurse")


def test_a_cached_list_does_not_keep_plain_text(world: World, agent: GuardedThread) -> None:
    agent.ok(
        "PUT /v1/txn", body=[op("set", f"kept/{n}", Value=ENCODED, Secret=n > 0) for n in range(2)]
    )
    for token, value in ((world.reader, ENCODED), (world.writer, None), (world.reader, ENCODED)):
        entries = agent.ok("GET /v1/kv/kept/?recurse", token)
        assert [each["Value"] for each in entries] == [ENCODED, value]
    agent.ok("DELETE /v1/kv/kept/?recurse")


def test_no_file_and_no_snapshot_has_the_plain_text(world: World, agent: GuardedThread) -> None:
    secret, plain = os.urandom(12).hex(), os.urandom(12).hex()
    value = b64encode(secret.encode()).decode()
    session = agent.ok("PUT /v1/session/create")["ID"]
    for target in ("a?secret", "a", "b?secret&cas=0", f"c?secret&acquire={session}", "vault/d"):
        assert agent.ok(f"PUT /v1/kv/{target}", body=secret)
    agent.ok(
        "PUT /v1/txn", body=[op("set", "e", Value=value, Secret=True), op("set", "e", Value=value)]
    )
    agent.ok("PUT /v1/kv/plain", body=plain)
    assert {shown(agent, key) for key in ("a", "b", "c", "vault/d", "e")} == {(value, True)}
    stored = files(world.root)
    snapshot = gzip.decompress(agent.send("GET /v1/snapshot").text.encode("latin-1"))
    for content in (stored, snapshot):
        assert [each.encode() in content for each in (plain, secret, value)] == [True, False, False]


def test_writing_back_a_hidden_value_does_not_destroy_it(
    world: World, agent: GuardedThread
) -> None:
    agent.ok("PUT /v1/kv/kept?secret", body=TEXT)
    index = agent.ok("GET /v1/kv/kept")[0]["ModifyIndex"]
    for line, body, status in (
        ("kv/kept", "", 409),
        ("kv/kept?secret", "", 400),
        (f"kv/kept?cas={index}", "appended", 403),
        ("txn", [op("set", "kept", Value=None)], 409),
        ("txn", [op("set", "kept", Value=None, Secret=True)], 400),
    ):
        reply = agent.send(f"PUT /v1/{line}", world.writer, body)
        assert (reply.status, "secret" in reply.text) == (status, True)
    assert not agent.ok("PUT /v1/kv/kept?secret&cas=1", world.writer, "stale")
    session = agent.ok("PUT /v1/session/create")["ID"]
    for verb in ("acquire", "release", "acquire"):
        assert agent.ok(f"PUT /v1/kv/kept?{verb}={session}", world.writer, "")
    agent.ok(f"PUT /v1/session/destroy/{session}")
    assert shown(agent, "kept") == (ENCODED, True)


def test_streams_search_sinks_and_history_hide_it_from_all(
    world: World, agent: GuardedThread
) -> None:
    agent.ok("PUT /v1/kv/hidden", body=TEXT)
    index = agent.ok("GET /v1/kv/hidden")[0]["ModifyIndex"]
    agent.ok("PUT /v1/kv/hidden?secret", body=TEXT)
    wait_until(lambda: "Secret" in world.plugin.changes.get("hidden", ()), lambda: "the change")
    assert world.plugin.changes["hidden"]["Value"] is None
    for path in ("stream?topic=key:hidden", "stream?topic=prefix:hidden", "history/hidden"):
        text = agent.send(f"GET /v1/{path}").text
        assert ('"Secret":true' in text, ENCODED in text) == (True, False)
    assert "hidden" not in agent.send(f"GET /v1/internal/ui/search?text={TEXT}").text
    assert "was erased" in agent.send(f"PUT /v1/history-rollback/hidden?to={index}").text
    assert shown(agent, "hidden") == (ENCODED, True)


def test_appconfig_needs_read_secret(world: World, agent: GuardedThread) -> None:
    agent.ok("PUT /v1/release/apply", body=with_secrets("shop", password="a${b}$${"))
    assert agent.ok("GET /v1/appconfig/shop", world.reader) == {"password": "a${b}$${"}
    reply = agent.send("GET /v1/appconfig/shop", world.writer)
    assert (reply.status, "lacks read-secret" in reply.text) == (403, True)


def test_the_secret_of_a_release_is_in_no_file_log_or_snapshot(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "registry")
    secret, plain, answers = os.urandom(12).hex(), os.urandom(12).hex(), []
    for agent in world.agents:
        body = with_secrets("pay", f"url: {plain}/${{password}}", password=secret)
        schema = {"pay/schema.json": '{"additionalProperties": {"maxLength": 1}}'}
        refused = agent.send("PUT /v1/release/apply", body=body | {"Files": body["Files"] | schema})
        assert refused.status == 400
        answers += [refused.text, agent.ok("PUT /v1/release/plan", body=body)]
        number = agent.ok("PUT /v1/release/apply", body=body)["Number"]
        assert agent.ok("GET /v1/appconfig/pay", world.reader)["url"] == f"{plain}/{secret}"
        for path in (f"info/{number}", f"diff/{number}", "list", "overrides/pay", "status/pay"):
            answers.append(agent.ok(f"GET /v1/release/{path}"))
        answers.append(agent.ok("GET /v1/timeline?kind=release"))
    snapshot = gzip.decompress(world.agents[0].send("GET /v1/snapshot").text.encode("latin-1"))
    wanted = plain.encode(), secret.encode(), b64encode(secret.encode())
    for content in (inflated(files(world.root)), inflated(snapshot), str(answers).encode()):
        assert [each in content for each in wanted] == [True, False, False]
    assert ("/v1/release/apply" in caplog.text, secret in caplog.text) == (True, False)


def test_after_reencrypt_no_release_needs_the_old_key(tmp_path: Path) -> None:
    old, new, path = new_key(), new_key(), tmp_path / "keys"
    first = {f"s{n}": f"{TEXT}{n}" for n in range(30)}
    with guarded_thread(
        tmp_path, "a", *SERVER, secrets={"key_file": write_keys(path, old)}
    ) as agent:

        def use(*keys: str) -> None:
            write_keys(path, *keys)
            agent.ok("PUT /v1/agent/reload")

        wait_until(lambda: agent.send("GET /v1/release/list").status == 200, "the feature level")
        for secrets in (first, {"s0": "second"}):
            agent.ok("PUT /v1/release/apply", body=with_secrets("pay", **secrets))
        use(new)
        for line in ("GET /v1/appconfig/pay", "PUT /v1/operator/reencrypt"):
            assert "lacks the key whose SHA-256" in agent.send(line).text
        for body in ({"Files": {"pay/default.yaml": "a: 1"}}, {"Rollback": 1, "Secrets": True}):
            assert (
                "cannot decrypt the secret" in agent.send("PUT /v1/release/apply", body=body).text
            )
        use(new, old)
        flags = ["-reencrypt", f"-http-addr={agent.address}", f"-token={ROOT}"]
        assert main(["rotate", "secrets", *flags]) == 0
        use(new)
        assert agent.ok("GET /v1/appconfig/pay") == first | {"s0": "second"}
        assert (
            agent.ok("PUT /v1/release/apply", body={"Rollback": 1, "Secrets": True})["Number"] == 3
        )
        assert agent.ok("GET /v1/appconfig/pay") == first
    assert TEXT.encode() not in inflated(files(tmp_path))


def test_a_release_that_a_rotation_overtakes_gets_the_new_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    encrypt, path, later = Encryptor.encrypt, tmp_path / "keys", [new_key()]

    async def overtaken(encryptor: Encryptor, key: bytes, plain: bytes) -> bytes:
        sealed = await encrypt(encryptor, key, plain)
        if later:
            write_keys(path, later.pop())
            await asyncio.to_thread(agent.ok, "PUT /v1/agent/reload")
        return sealed

    monkeypatch.setattr(Encryptor, "encrypt", overtaken)
    settings = {"key_file": write_keys(path, new_key())}
    with guarded_thread(tmp_path, "a", *SERVER, secrets=settings) as agent:
        wait_until(lambda: agent.send("GET /v1/release/list").status == 200, "the feature level")
        agent.ok("PUT /v1/release/apply", body=with_secrets("pay", password=TEXT))
        assert agent.ok("GET /v1/appconfig/pay") == {"password": TEXT}


def test_reencrypt_is_no_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old, new, path = new_key(), new_key(), tmp_path / "keys"
    reencrypt, races = Encryptor.reencrypt, {b"deleted": "DELETE", b"written": "PUT"}

    async def overtaken(encryptor: Encryptor, key: bytes, raw: bytes) -> bytes:
        if method := races.pop(key, None):
            await asyncio.to_thread(agent.ok, f"{method} /v1/kv/{key.decode()}", body=TEXT)
        return await reencrypt(encryptor, key, raw)

    monkeypatch.setattr(Encryptor, "reencrypt", overtaken)
    monkeypatch.setattr(reencryption, "ROWS_MAX", 3)
    settings = {"key_file": write_keys(path, old)}
    with guarded_thread(tmp_path, "a", *SERVER, secrets=settings) as agent:
        wait_until(lambda: agent.send("GET /v1/release/list").status == 200, "the feature level")
        for key in ("deleted", "written", *(f"config/{n}" for n in range(20))):
            agent.ok(f"PUT /v1/kv/{key}?secret", body=key)
        index = agent.ok("GET /v1/kv/config/0")[0]["ModifyIndex"]
        session = agent.ok("PUT /v1/session/create", body={"Checks": []})["ID"]
        assert agent.ok(f"PUT /v1/kv/config/0?flags=7&acquire={session}", body="second")
        reads = ["kv/config/?recurse", "kv/config/0", "history/config/0"] * 3  # fills the caches
        before = [agent.ok(f"GET /v1/{each}") for each in reads]
        for keys in ((new, old), (new,)):
            write_keys(path, *keys)
            agent.ok("PUT /v1/agent/reload")
            if old in keys:
                agent.ok("PUT /v1/operator/reencrypt")
        assert [agent.ok(f"GET /v1/{each}") for each in reads] == before
        assert shown(agent, "written") == (ENCODED, True)
        assert agent.send("GET /v1/kv/deleted").status == 404
        agent.ok(f"PUT /v1/kv/config/0?release={session}")
        agent.ok(f"PUT /v1/history-rollback/config/0?to={index}")
        assert agent.send("GET /v1/kv/config/0?raw").text == "config/0"


@pytest.mark.parametrize(("key", "status"), [("refused", 400), ("fails", 403)])
def test_validators_cannot_quote_it(
    agent: GuardedThread, caplog: pytest.LogCaptureFixture, key: str, status: int
) -> None:
    reply = agent.send(f"PUT /v1/kv/vault/bad/{key}", body=TEXT)
    assert reply.status == status
    assert TEXT not in reply.text + caplog.text + agent.send("GET /v1/agent/plugins").text


def test_export_and_import(
    world: World, agent: GuardedThread, capfd: pytest.CaptureFixture[str]
) -> None:
    def kv(token: str, verb: str, *words: str) -> tuple[int, str]:
        status = main(["kv", verb, f"-http-addr={agent.address}", f"-token={token}", *words])
        return status, capfd.readouterr().out

    kv(world.writer, "put", "-secret", "cli/a", TEXT)
    assert kv(world.writer, "get", "cli/a") == kv(world.writer, "export", "-secrets") == (1, "")
    _, without = kv(ROOT, "export", "cli/")
    assert json.loads(without) == [{"key": "cli/a", "flags": 0, "value": None, "secret": True}]
    assert kv(world.writer, "import", without) == (0, "")
    assert kv(world.reader, "get", "cli/a") == (0, f"{TEXT}\n")
    for _ in ("one key", "a transaction"):
        _, complete = kv(world.reader, "export", "-secrets", "cli/")
        kv(world.writer, "delete", "cli/a")
        kv(world.writer, "import", complete)
        assert shown(agent, "cli/a") == (ENCODED, True)
        kv(world.writer, "put", "cli/b", "plain")


@pytest.mark.slow
def test_rotation_and_a_missing_key(tmp_path: Path) -> None:
    old, new, path = new_key(), new_key(), tmp_path / "keys"
    with guarded_thread(
        tmp_path, "a", *SERVER, secrets={"key_file": write_keys(path, old)}
    ) as agent:
        agent.ok("PUT /v1/kv/old?secret", body=TEXT)
        write_keys(path, new, old)
        agent.ok("PUT /v1/agent/reload")
        agent.ok("PUT /v1/kv/new?secret", body=TEXT)
        assert shown(agent, "old") == (ENCODED, True)
        write_keys(path, new)
        agent.ok("PUT /v1/agent/reload")
        assert shown(agent, "new") == (ENCODED, True)
        assert "lacks the key whose SHA-256" in agent.send("GET /v1/kv/old").text
    with guarded_thread(tmp_path, "a", *SERVER) as agent:
        for method in ("GET", "PUT"):
            assert "set secrets.key_file" in agent.send(f"{method} /v1/kv/new", body="a").text
    with guarded_thread(tmp_path, "a", *SERVER, acl={}) as agent:
        assert shown(agent, "new") == (None, True)
        assert agent.send("PUT /v1/kv/new", body="a").status == 409
        assert "set acl.enabled" in agent.send("PUT /v1/kv/b?secret", body=TEXT).text
        assert (
            "set acl.enabled"
            in agent.send("PUT /v1/txn", body=[op("set", "b", Value=ENCODED, Secret=True)]).text
        )
    assert TEXT.encode() not in files(tmp_path)


class SlowKeys:
    """A key service that answers only after the second write has arrived."""

    def __init__(self) -> None:
        self.asked, self.second_write = Event(), Event()

    @hookimpl
    def registry_key_services(self) -> list[KeyService]:
        def reverse(key: bytes, key_file: str) -> bytes:
            self.asked.set()
            self.second_write.wait(30)
            return key[::-1]

        return [KeyService(name="slow", wrap=reverse, unwrap=reverse)]

    @hookimpl
    def registry_kv_validators(self) -> list[KvValidator]:
        return [KvValidator(name="v", validate=lambda ws: ws[0].flags and self.second_write.set())]


def test_registry_key_services_and_a_plain_write_at_the_same_time(tmp_path: Path) -> None:
    keys = SlowKeys()
    running = guarded_thread(
        tmp_path, "a", *SERVER, plugins={"keys": keys}, secrets={"key_service": "slow"}
    )
    with running as agent, ThreadPoolExecutor() as pool:
        first = pool.submit(agent.ok, "PUT /v1/kv/a?secret", body="first")
        assert keys.asked.wait(30)
        agent.ok("PUT /v1/kv/a?flags=1", body=TEXT)
        assert first.result()
        assert shown(agent, "a") == (ENCODED, True)
        assert TEXT.encode() not in files(tmp_path)


def test_neither_default_allow_nor_observing_shows_it(tmp_path: Path) -> None:
    acl = {**ACL, "default_policy": "allow", "mode": "observe"}
    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    with guarded_thread(tmp_path, "a", *SERVER, acl=acl, secrets=secrets) as agent:
        agent.ok("PUT /v1/kv/a?secret", "", TEXT)
        assert shown(agent, "a", "") == (None, True)


async def test_an_encrypted_value_is_bound_to_its_key(tmp_path: Path) -> None:
    encryptor = Encryptor(registry_key_services(), "file", write_keys(tmp_path / "keys", new_key()))
    encrypted = await encryptor.encrypt(b"a", b"text")
    assert await encryptor.decrypt(b"a", encrypted) == b"text"
    assert await encryptor.encrypt(b"a", b"text") != encrypted
    for key, raw in (
        (b"b", encrypted),
        (b"a", encrypted[:-1] + bytes([encrypted[-1] ^ 1])),
        (b"a", b"x"),
    ):
        with pytest.raises(SecretUnavailable, match="damaged"):
            await encryptor.decrypt(key, raw)


@pytest.mark.parametrize(
    ("config", "text"),
    [
        ({"acl": {}, "secrets": {"key_service": "x"}}, "requires 'acl.enabled"),
        ({"secrets": {"prefixes": ["a/"]}}, "requires secrets.key_file"),
        ({"secrets": {"key_service": "x"}}, "there is no key service 'x'"),
        ({"secrets": {"key_file": "missing"}}, "secrets.key_file: cannot read missing"),
        ({"secrets": {"key_file": "short"}}, "line 2 is not 32 bytes"),
        ({"secrets": {"key_file": "open"}}, "is open to all users"),
    ],
)
@pytest.mark.slow
def test_wrong_settings_stop_the_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, config: dict[str, Any], text: str
) -> None:
    monkeypatch.chdir(tmp_path)
    write_keys(tmp_path / "short", new_key(), "YQ==")
    Path(write_keys(tmp_path / "open", new_key())).chmod(0o644)
    with pytest.raises(ConfigError, match=text), agent_thread(config={"acl": ACL, **config}):
        pass
