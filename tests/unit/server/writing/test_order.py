"""The order in which the leader checks a write, by each way that a key can be written.

The tests see only what plugins receive, what clients are told, and what is submitted to the log.
"""

from __future__ import annotations

import asyncio
import os
import re
import sys
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator, Sequence
from itertools import takewhile
from pathlib import Path
from threading import Event
from traceback import walk_stack
from types import FrameType
from typing import Any

import pytest

import registry
from registry.errors import PermissionDenied
from registry.hooks import KeyService, KvValidator, KvWrite, WriteRefused, hookimpl
from registry.http.endpoints.kv import put
from registry.plugin_api import Rule
from registry.raft.shell.driver import RaftDriver
from registry.state.acl.rechecked import OVERTAKEN, Rechecked
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.plugins.acting_plugin import ActingPlugin
from support.timing.waiting import until

TEXT = os.urandom(12).hex()
VAULT = "config/web/default/vault/"


class Witness:
    """A plugin that notes its calls. It refuses the value "refused", and waits at "slow"."""

    def __init__(self) -> None:
        self.seen: list[Sequence[KvWrite]] = []
        self.wrapped = 0
        self.may_answer = Event()

    def validate(self, writes: Sequence[KvWrite]) -> None:
        self.seen.append(writes)
        values = b" ".join(each.value or b"" for each in writes)
        if b"slow" in values:
            self.may_answer.wait(30)
        if b"refused" in values:
            raise WriteRefused("the witness objects")

    @hookimpl
    def registry_kv_validators(self) -> list[KvValidator]:
        return [KvValidator(name="witness", validate=self.validate, on_failure="refuse")]

    @hookimpl
    def registry_key_services(self) -> list[KeyService]:
        def wrap(key: bytes, key_file: str) -> bytes:
            self.wrapped += 1
            return key[::-1]

        return [KeyService(name="witness", wrap=wrap, unwrap=lambda key, _: key[::-1])]


@pytest.fixture
def witness(monkeypatch: pytest.MonkeyPatch) -> Witness:
    monkeypatch.setattr("registry.plugins.isolation.VALIDATE_LIMIT_S", 60)
    return Witness()


@pytest.fixture
def log(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """All entries that are submitted to consensus."""
    entries: list[bytes] = []
    submit = RaftDriver.submit

    def noted(driver: RaftDriver, data: bytes, *kind: Any) -> Any:
        entries.append(data)
        return submit(driver, data, *kind)

    monkeypatch.setattr(RaftDriver, "submit", noted)
    return entries


@pytest.fixture
async def agent(witness: Witness, log: list[bytes]) -> AsyncIterator[Guarded]:
    secrets = {"key_service": "witness", "prefixes": [VAULT]}
    async with guarded_agent({"witness": witness}, secrets=secrets) as started:
        yield started


def operation(key: str, value: str) -> dict[str, Any]:
    return {"KV": {"Verb": "set", "Key": key, "Value": b64encode(value.encode()).decode()}}


async def test_no_plugin_sees_a_denied_write(agent: Guarded, witness: Witness) -> None:
    key, session = VAULT + "a", (await agent.ok("PUT session/create"))["ID"]
    await agent.ok("PUT kv/config/web/default/b", body="first")
    first = (await agent.ok("GET kv/config/web/default/b"))[0]["ModifyIndex"]
    await agent.ok("PUT kv/config/web/default/b", body="second")
    token = await agent.token(key=":read open/:write")
    witness.seen.clear()
    for line, body in (
        *((f"PUT kv/{key}{form}", TEXT) for form in ("", "?secret", "?cas=0", "?dry-run")),
        *((f"PUT kv/{key}?{verb}={session}", TEXT) for verb in ("acquire", "release")),
        *((f"DELETE kv/{key}{form}", None) for form in ("", "?cas=1", "?recurse")),
        ("PUT txn", [operation("open/a", TEXT), operation(key, TEXT)]),
        ("PUT txn?dry-run", [operation("open/a", TEXT), operation(key, TEXT)]),
        (f"PUT history-rollback/config/web/default/b?to={first}", None),
        (f"PUT history-rollback/config/web/default/b?to={first}&dry-run", None),
    ):
        answer = await agent.send(line, token, body)
        assert "Permission denied" in answer.text, line
    assert (witness.seen, witness.wrapped) == ([], 0)


async def test_no_validator_sees_a_write_that_a_later_step_denies(
    agent: Guarded, witness: Witness
) -> None:
    await agent.ok("PUT kv/open/secret?secret", body=TEXT)
    session = (await agent.ok("PUT session/create"))["ID"]
    token = await agent.token(key="open/:write")
    witness.seen.clear()
    for line, body in (
        *((f"PUT kv/open/secret{form}", "a") for form in ("", "?dry-run", f"?acquire={session}")),
        ("PUT txn", [operation("open/secret", "a")]),
    ):
        answer = await agent.send(line, token, body)
        assert (answer.status_code, witness.seen) == (403, []), (line, body)


async def test_without_access_control_a_value_for_a_secret_goes_nowhere(
    agent: Guarded, witness: Witness, log: list[bytes]
) -> None:
    await agent.ok("PUT kv/a?secret", body="first")
    index = (await agent.ok("GET kv/a"))[0]["ModifyIndex"]
    snapshot = (await agent.send("GET snapshot")).content
    async with guarded_agent({"witness": witness}, acl={"enabled": False}) as unchecked:
        assert (
            await unchecked.http.put("/v1/snapshot?allow-missing-keys", content=snapshot)
        ).is_success
        session = (await unchecked.ok("PUT session/create", body={"Checks": []}))["ID"]
        witness.seen.clear()
        for form in ("", "?dry-run", f"?cas={index}", f"?acquire={session}", f"?release={session}"):
            answer = await unchecked.send(f"PUT kv/a{form}", body=TEXT + "refused")
            assert (answer.status_code, "holds a secret" in answer.text) == (409, True), form
        answer = await unchecked.send("PUT txn", body=[operation("b", "b"), operation("a", TEXT)])
        assert (answer.status_code, answer.json()["Errors"][0]["OpIndex"]) == (409, 1)
        assert not witness.seen
        assert not [entry for entry in log if TEXT.encode() in entry]
        assert await unchecked.ok(f"PUT kv/a?acquire={session}")  # it keeps the secret
        delete = {"KV": {"Verb": "delete", "Key": "a"}}
        await unchecked.ok("PUT txn", body=[delete, operation("a", "plain")])


async def test_no_secret_reaches_the_log(
    agent: Guarded, witness: Witness, log: list[bytes]
) -> None:
    key, session = VAULT + "a", (await agent.ok("PUT session/create"))["ID"]
    await agent.ok(f"PUT kv/{key}?cas=0", body=TEXT)
    first = (await agent.ok(f"GET kv/{key}"))[0]["ModifyIndex"]
    for line, body in (
        *((f"PUT kv/{key}{form}", TEXT + form) for form in ("", "?dry-run")),
        *((f"PUT kv/{key}?{verb}={session}", TEXT + verb) for verb in ("acquire", "release")),
        ("PUT kv/elsewhere?secret", TEXT),
        ("PUT kv/elsewhere", TEXT),
        ("PUT txn", [operation(key, TEXT), operation("elsewhere", TEXT)]),
        ("PUT txn?dry-run", [operation(key, TEXT)]),
        (f"PUT history-rollback/{key}?to={first}&dry-run", None),
        (f"PUT history-rollback/{key}?to={first}", None),
    ):
        witness.seen.clear()
        assert (await agent.send(line, body=body)).is_success, line
        (writes,) = witness.seen
        assert all(each.secret and TEXT.encode() in (each.value or b"") for each in writes), line
    assert (await agent.send(f"GET kv/{key}?raw")).json() == TEXT
    assert not [entry for entry in log if TEXT.encode() in entry]


async def test_the_writes_of_a_plugin_take_the_same_steps(
    witness: Witness, log: list[bytes]
) -> None:
    acting = ActingPlugin(Rule("key", "write", prefix=VAULT))
    secrets = {"key_service": "witness", "prefixes": [VAULT]}
    async with guarded_agent({"witness": witness, "acting": acting}, secrets=secrets):
        api = await acting.api()
        with pytest.raises(PermissionDenied):
            await api.kv.put("elsewhere", TEXT.encode())
        assert await api.kv.put(VAULT + "a", TEXT.encode())
    assert [(each.key, each.secret) for (each,) in witness.seen] == [(VAULT + "a", True)]
    assert not [entry for entry in log if TEXT.encode() in entry]


@pytest.mark.parametrize(("overtaken", "status"), [(2, 200), (3, 409)])
async def test_an_overtaken_write_is_encrypted_in_each_attempt_and_validated_once(
    agent: Guarded,
    witness: Witness,
    log: list[bytes],
    monkeypatch: pytest.MonkeyPatch,
    overtaken: int,
    status: int,
) -> None:
    await agent.register("node", "web")
    apply, left = Rechecked.apply, [OVERTAKEN] * overtaken

    def overtake(self: Rechecked, tx: Any) -> Any:
        return left.pop() if left and self.writes == ("service:raced",) else apply(self, tx)

    monkeypatch.setattr(Rechecked, "apply", overtake)
    service = {"Service": {"Verb": "set", "Node": "node", "Service": {"Service": "raced"}}}
    answer = await agent.send("PUT txn", body=[operation(VAULT + "a", TEXT), service])
    assert answer.status_code == status
    attempts = [entry for entry in log if b"service:raced" in entry]
    assert (len(attempts), len(witness.seen)) == (3, 1)
    assert not [entry for entry in attempts if TEXT.encode() in entry]
    if answer.is_success:
        assert (await agent.send(f"GET kv/{VAULT}a?raw")).text == TEXT


async def test_the_first_check_that_fails_answers(agent: Guarded) -> None:
    reader = await agent.token(key=":read")
    for token, value, text in (
        (reader, "refused", "Permission denied"),
        (ROOT, "refused", "the witness objects"),
        (ROOT, "accepted", "is read-only"),
    ):
        assert text in (await agent.send("PUT kv/_appconfig/web", token, value)).text


async def test_a_token_that_ends_while_a_validator_works_writes_nothing(
    agent: Guarded, witness: Witness
) -> None:
    issued = await agent.issue('key_prefix "" { policy = "write" }')
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(agent.send("PUT kv/a", issued.secret, "slow"))
        await until(lambda: bool(witness.seen))
        await agent.ok(f"DELETE acl/token/{issued.accessor}")
        witness.may_answer.set()
    assert waiting.result().text == "ACL not found"


async def test_a_slow_validator_holds_up_no_other_write(agent: Guarded, witness: Witness) -> None:
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(agent.ok("PUT kv/a", body="slow"))
        await until(lambda: bool(witness.seen))
        await agent.ok("PUT kv/b", body="quick")
        await agent.ok("PUT session/create")
        assert not waiting.done()
        witness.may_answer.set()


async def test_the_life_of_a_write_names_each_object_on_the_way(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit, passed = RaftDriver.submit, list[str]()

    def noted(driver: RaftDriver, data: bytes, *kind: Any) -> Any:
        if b"followed" in data:
            frames = takewhile(lambda each: each.f_code is not put.__code__, callers())
            passed.extend(
                f"{each.f_code.co_filename}::{each.f_code.co_qualname}" for each in frames
            )
        return submit(driver, data, *kind)

    def callers() -> Iterator[FrameType]:
        return (frame for frame, _ in walk_stack(sys._getframe(2)))

    monkeypatch.setattr(RaftDriver, "submit", noted)
    await agent.ok("PUT kv/followed", body="value")
    root = Path(registry.__file__).parent
    page = (root / "docs" / "architecture.md").read_text()
    section = page[page.index("## The life of a write") :].partition("\n## ")[0]
    names = {each.removeprefix(f"{root.parent}/") for each in passed}
    objects = {re.sub(r"(::\w+).*", r"\1", each) for each in names}
    assert "registry/server/writing/validation.py::Validation" in objects
    assert not [each for each in objects if each not in section]


async def test_a_token_sees_no_result_that_it_lost_while_a_validator_worked(
    agent: Guarded, witness: Witness
) -> None:
    await agent.ok("PUT kv/hidden", body=TEXT)
    issued = await agent.issue('key "a" { policy = "write" }')
    held = (await agent.ok(f"GET acl/token/{issued.accessor}"))["Policies"]
    rules = {"Name": "more", "Rules": 'key "hidden" { policy = "read" }'}
    more = {"ID": (await agent.ok("PUT acl/policy", body=rules))["ID"]}
    await agent.ok(f"PUT acl/token/{issued.accessor}", body={"Policies": [*held, more]})
    body = [operation("a", "slow"), {"KV": {"Verb": "get", "Key": "hidden"}}]
    witness.seen.clear()
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(agent.ok("PUT txn", issued.secret, body))
        await until(lambda: bool(witness.seen))
        await agent.ok(f"DELETE acl/policy/{more['ID']}")
        witness.may_answer.set()
    assert [each["KV"]["Key"] for each in waiting.result()["Results"]] == ["a"]
