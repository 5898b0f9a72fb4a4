"""The secrets of releases, from the HTTP API down to the files of the servers."""

import asyncio
import gzip
import logging
import os
import re
from base64 import b64encode
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from registry.builtins import registry_key_services
from registry.cli.main import main
from registry.errors import ConfigError, SecretUnavailable
from registry.hooks import (
    KeyService,
    hookimpl,
)
from registry.server.secrets.encryption import Encryptor
from registry.server.writes import reencryption
from registry.state.machine import SCHEMA
from registry.state.secret_rows import SecretsQuery
from registry.testing.agent_thread import agent_thread
from registry.testing.process import wait_until
from support.access.guarded import ACL, ROOT, GuardedThread, guarded_thread
from support.access.secrets import inflated, with_secrets
from support.agents.data_files import files_in
from support.leaks.cluster import guarded_cluster, new_key, write_keys

TEXT = os.urandom(12).hex()  # random, so that compression cannot hide it in a file
SERVER = ("-server", "-bootstrap")


class World(NamedTuple):
    root: Path
    agents: list[GuardedThread]
    writer: str  # a token that writes all keys, without read-secret
    reader: str  # a token that reads all keys, with read-secret


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    root = tmp_path_factory.mktemp("secrets")
    with guarded_cluster(root) as agents:
        writer = agents[0].issue('key_prefix "" { policy = "write" }').secret
        reader = agents[0].issue('key_prefix "" {\npolicy = "read"\nsecrets = "read"\n}').secret
        yield World(root, agents, writer, reader)


def files(directory: Path) -> bytes:
    return b"".join(path.read_bytes() for path in files_in(directory))


def release(agent: GuardedThread, app: str = "pay", **secrets: str) -> None:
    for body in with_secrets(app, **secrets):
        agent.ok("PUT /v1/release/apply", body=body)


def is_released(agent: GuardedThread, app: str) -> bool:
    return "password" in agent.send(f"GET /v1/appconfig/{app}?stale&masked").text


def test_appconfig_needs_read_secret(world: World) -> None:
    release(world.agents[1], "shop", password="a${b}$${")
    for agent in world.agents:
        wait_until(partial(is_released, agent, "shop"), "the release")
        for mode in ("consistent", "stale", "cached") * 2:  # the second round could hit a cache
            line = f"GET /v1/appconfig/shop?{mode}"
            assert agent.ok(line, world.reader) == {"password": "a${b}$${"}
            reply = agent.send(line, world.writer)
            assert (reply.status, "lacks read-secret" in reply.text) == (403, True)
            as_key = f"GET /v1/kv/_appconfig/shop/default/-/keys/password?raw&{mode}"
            assert agent.send(as_key, world.reader).text == "a${b}$${"
            assert agent.send(as_key, world.writer).status == 403


def test_no_cache_or_view_may_keep_the_result_of_a_query_that_decrypts() -> None:
    decrypting = [each for each in SCHEMA.queries if issubclass(each, SecretsQuery)]
    assert {each.cache_policy for each in decrypting} == {None}


def test_the_secret_of_a_release_is_in_no_file_log_or_snapshot(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "registry")
    secret = os.urandom(12).hex()
    plain = os.urandom(12).hex()
    answers = []
    for at, agent in enumerate(world.agents):
        password = f"{secret}{at}"  # the same value would make no release
        release_files, body = with_secrets("pay", f"url: {plain}", password=password)
        release_files["Files"]["pay/schema.json"] = '{"properties": {"pin": {"maxLength": 1}}}'
        agent.ok("PUT /v1/release/apply", body=release_files)
        refused = agent.send("PUT /v1/release/apply", body=with_secrets("pay", pin=secret)[1])
        assert refused.status == 400
        answers += [refused.text, agent.ok("PUT /v1/release/plan", body=body)]
        number = agent.ok("PUT /v1/release/apply", body=body)["Number"]
        assert agent.ok("GET /v1/appconfig/pay", world.reader) == {
            "url": plain,
            "password": password,
        }
        for path in (f"info/{number}", f"diff/{number}", "list", "overrides/pay", "status/pay"):
            answers.append(agent.ok(f"GET /v1/release/{path}"))
        answers.append(agent.ok("GET /v1/timeline?kind=release"))
    snapshot = gzip.decompress(world.agents[0].send("GET /v1/snapshot").text.encode("latin-1"))
    wanted = plain.encode(), secret.encode(), b64encode(secret.encode())
    for content in (inflated(files(world.root)), inflated(snapshot), str(answers).encode()):
        assert [each in content for each in wanted] == [True, False, False]
    assert ("/v1/release/apply" in caplog.text, secret in caplog.text) == (True, False)


def test_after_reencrypt_no_release_needs_the_old_key(tmp_path: Path) -> None:
    old = new_key()
    new = new_key()
    path = tmp_path / "keys"
    first = {f"s{n}": f"{TEXT}{n}" for n in range(30)}
    with guarded_thread(
        tmp_path, "a", *SERVER, secrets={"key_file": write_keys(path, old)}
    ) as agent:

        def use(*keys: str) -> None:
            write_keys(path, *keys)
            agent.ok("PUT /v1/agent/reload")

        wait_until(lambda: agent.send("GET /v1/release/list").status == 200, "a leader")
        for secrets in (first, {"s0": "second"}):
            release(agent, "pay", **secrets)
        use(new)
        for line in ("GET /v1/appconfig/pay", "PUT /v1/operator/reencrypt"):
            assert "lacks the key whose SHA-256" in agent.send(line).text
        use(new, old)
        flags = ["-reencrypt", f"-http-addr={agent.address}", f"-token={ROOT}"]
        assert main(["rotate", "secrets", *flags]) == 0
        use(new)
        assert agent.ok("GET /v1/appconfig/pay") == first | {"s0": "second"}
        agent.ok("PUT /v1/operator/reencrypt")  # it also decrypts the secret that was replaced
    assert TEXT.encode() not in inflated(files(tmp_path))


def test_a_release_that_a_rotation_overtakes_gets_the_new_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    encrypt = Encryptor.encrypt
    path = tmp_path / "keys"
    later = [new_key()]

    async def overtaken(encryptor: Encryptor, key: bytes, plain: bytes) -> bytes:
        sealed = await encrypt(encryptor, key, plain)
        if later:
            write_keys(path, later.pop())
            await asyncio.to_thread(agent.ok, "PUT /v1/agent/reload")
        return sealed

    monkeypatch.setattr(Encryptor, "encrypt", overtaken)
    settings = {"key_file": write_keys(path, new_key())}
    with guarded_thread(tmp_path, "a", *SERVER, secrets=settings) as agent:
        wait_until(lambda: agent.send("GET /v1/release/list").status == 200, "a leader")
        release(agent, password=TEXT)
        assert agent.ok("GET /v1/appconfig/pay") == {"password": TEXT}


def test_reencrypt_is_no_release(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    old = new_key()
    new = new_key()
    path = tmp_path / "keys"
    monkeypatch.setattr(reencryption, "ROWS_MAX", 3)
    settings = {"key_file": write_keys(path, old)}
    with guarded_thread(tmp_path, "a", *SERVER, secrets=settings) as agent:
        release(agent, **{f"s{n}": TEXT for n in range(20)})
        reads = ("release/list", "release/overrides/pay", "appconfig/pay")
        before = [agent.ok(f"GET /v1/{each}") for each in reads]
        for keys in ((new, old), (new,)):
            write_keys(path, *keys)
            agent.ok("PUT /v1/agent/reload")
            if old in keys:
                agent.ok("PUT /v1/operator/reencrypt")
        assert [agent.ok(f"GET /v1/{each}") for each in reads] == before


@pytest.mark.slow
def test_rotation_and_a_missing_key(tmp_path: Path) -> None:
    old = new_key()
    new = new_key()
    path = tmp_path / "keys"
    with guarded_thread(
        tmp_path, "a", *SERVER, secrets={"key_file": write_keys(path, old)}
    ) as agent:
        release(agent, "old", password=TEXT)
        write_keys(path, new, old)
        agent.ok("PUT /v1/agent/reload")
        release(agent, "new", password=TEXT)
        assert agent.ok("GET /v1/appconfig/old") == {"password": TEXT}
        write_keys(path, new)
        agent.ok("PUT /v1/agent/reload")
        assert agent.ok("GET /v1/appconfig/new") == {"password": TEXT}
        assert "lacks the key whose SHA-256" in agent.send("GET /v1/appconfig/old").text
    body = with_secrets("new", other=TEXT)[1]
    with guarded_thread(tmp_path, "a", *SERVER) as agent:
        assert "set secrets.key_file" in agent.send("GET /v1/appconfig/new").text
        assert "set secrets.key_file" in agent.send("PUT /v1/release/apply", body=body).text
    with guarded_thread(tmp_path, "a", *SERVER, acl={"enabled": False}) as agent:
        assert agent.send("GET /v1/appconfig/new").status == 403
        assert "set acl.enabled" in agent.send("PUT /v1/release/apply", body=body).text
    assert TEXT.encode() not in inflated(files(tmp_path))


class ReversingKeys:
    """A key service that quotes the data key in an exception while it is out of order."""

    is_broken = True

    @hookimpl
    def registry_key_services(self) -> list[KeyService]:
        def reverse(key: bytes, key_file: str) -> bytes:
            if self.is_broken:
                raise ValueError(f"cannot wrap {key.hex()}")
            return key[::-1]

        return [KeyService(name="reverse", wrap=reverse, unwrap=reverse)]


def test_registry_key_services(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    keys = ReversingKeys()
    settings = {"key_service": "reverse"}
    with guarded_thread(tmp_path, "a", *SERVER, plugins={"keys": keys}, secrets=settings) as agent:
        files_body, secret_body = with_secrets("pay", password=TEXT)
        agent.ok("PUT /v1/release/apply", body=files_body)
        reply = agent.send("PUT /v1/release/apply", body=secret_body)
        assert "cannot encrypt" in reply.text
        assert not re.search("cannot wrap [0-9a-f]", reply.text + caplog.text)
        keys.is_broken = False
        release(agent, password=TEXT)
        assert agent.ok("GET /v1/appconfig/pay") == {"password": TEXT}
    assert TEXT.encode() not in inflated(files(tmp_path))


def test_neither_default_allow_nor_observing_shows_it(tmp_path: Path) -> None:
    acl = {**ACL, "default_policy": "allow", "mode": "observe"}
    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    with guarded_thread(tmp_path, "a", *SERVER, acl=acl, secrets=secrets) as agent:
        release(agent, password=TEXT)
        reply = agent.send("GET /v1/appconfig/pay", "")
        assert (reply.status, "lacks read-secret" in reply.text) == (403, True)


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
        with pytest.raises(SecretUnavailable, match="corrupt"):
            await encryptor.decrypt(key, raw)


@pytest.mark.parametrize(
    ("config", "text"),
    [
        ({"acl": {}, "secrets": {"key_service": "x"}}, "requires 'acl.enabled"),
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
