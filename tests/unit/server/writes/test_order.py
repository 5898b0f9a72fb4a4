"""The order in which the leader checks a write, by each way that a key can be written.

The tests see only what plugins receive, what clients are told, and what is submitted to the log.
"""

import asyncio
import os
import re
import sys
from base64 import b64encode
from collections.abc import Iterator, Sequence
from itertools import takewhile
from pathlib import Path
from threading import Event
from traceback import walk_stack
from types import FrameType
from typing import Any

import pytest

import registry
from registry.errors import PermissionDenied
from registry.hooks import KvValidator, KvWrite, WriteRefused, hookimpl
from registry.http.endpoints.kv import put
from registry.plugin_api import Rule
from registry.raft.shell.driver import RaftDriver
from registry.state.acl.rechecked import OVERTAKEN, Rechecked
from support.access.guarded import ROOT, Guarded, guarded_agent
from support.fixtures.options import Options
from support.plugins.acting_plugin import ActingPlugin
from support.timing.waiting import until

TEXT = os.urandom(12).hex()
FOLDER = "config/web/default/"


class Witness:
    """A plugin that notes its calls. It refuses the value "refused", and waits at "slow"."""

    def __init__(self) -> None:
        self.seen: list[Sequence[KvWrite]] = []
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
def agent_options(witness: Witness, log: list[bytes]) -> Options:
    return {"plugins": {"witness": witness}}


def operation(key: str, value: str) -> dict[str, Any]:
    return {"KV": {"Verb": "set", "Key": key, "Value": b64encode(value.encode()).decode()}}


async def test_no_plugin_sees_a_denied_write(agent: Guarded, witness: Witness) -> None:
    key = FOLDER + "a"
    session = (await agent.ok("PUT session/create"))["ID"]
    await agent.ok("PUT kv/config/web/default/b", body="first")
    first = (await agent.ok("GET kv/config/web/default/b"))[0]["ModifyIndex"]
    await agent.ok("PUT kv/config/web/default/b", body="second")
    token = await agent.token(key=":read open/:write")
    witness.seen.clear()
    for line, body in (
        *((f"PUT kv/{key}{form}", TEXT) for form in ("", "?cas=0", "?dry-run")),
        *((f"PUT kv/{key}?{verb}={session}", TEXT) for verb in ("acquire", "release")),
        *((f"DELETE kv/{key}{form}", None) for form in ("", "?cas=1", "?recurse")),
        ("PUT txn", [operation("open/a", TEXT), operation(key, TEXT)]),
        ("PUT txn?dry-run", [operation("open/a", TEXT), operation(key, TEXT)]),
        (f"PUT history-rollback/config/web/default/b?to={first}", None),
        (f"PUT history-rollback/config/web/default/b?to={first}&dry-run", None),
    ):
        answer = await agent.send(line, token, body)
        assert "Permission denied" in answer.text, line
    assert not witness.seen


async def test_the_writes_of_a_plugin_take_the_same_steps(witness: Witness) -> None:
    acting = ActingPlugin(Rule("key", "write", prefix=FOLDER))
    async with guarded_agent({"witness": witness, "acting": acting}):
        api = await acting.api()
        with pytest.raises(PermissionDenied):
            await api.kv.put("elsewhere", TEXT.encode())
        assert await api.kv.put(FOLDER + "a", TEXT.encode())
    assert [each.key for (each,) in witness.seen] == [FOLDER + "a"]


@pytest.mark.parametrize(("overtaken", "status"), [(2, 200), (3, 409)])
async def test_an_overtaken_write_is_validated_once(
    agent: Guarded,
    witness: Witness,
    log: list[bytes],
    monkeypatch: pytest.MonkeyPatch,
    overtaken: int,
    status: int,
) -> None:
    await agent.register("node", "web")
    apply = Rechecked.apply
    left = [OVERTAKEN] * overtaken

    def overtake(self: Rechecked, tx: Any) -> Any:
        return left.pop() if left and self.writes == ("service:raced",) else apply(self, tx)

    monkeypatch.setattr(Rechecked, "apply", overtake)
    service = {"Service": {"Verb": "set", "Node": "node", "Service": {"Service": "raced"}}}
    answer = await agent.send("PUT txn", body=[operation(FOLDER + "a", TEXT), service])
    assert answer.status_code == status
    attempts = [entry for entry in log if b"service:raced" in entry]
    assert (len(attempts), len(witness.seen)) == (3, 1)
    if answer.is_success:
        assert (await agent.send(f"GET kv/{FOLDER}a?raw")).text == TEXT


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
    submit = RaftDriver.submit
    passed = list[str]()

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
    page = (root / "docs" / "contributors/architecture.md").read_text()
    section = page[page.index("## The life of a write") :].partition("\n## ")[0]
    names = {each.removeprefix(f"{root.parent}/") for each in passed}
    objects = {re.sub(r"(::\w+).*", r"\1", each) for each in names}
    assert "registry/server/writes/validation.py::Validation" in objects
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
