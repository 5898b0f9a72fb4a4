"""A command that has not done all that it was asked to do fails, and says what it has done."""

import base64
import json
import os
import resource
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from registry.hooks import KvValidator, KvWrite, WriteRefused, hookimpl
from registry.testing.agent_thread import AgentThread, agent_thread
from registry.testing.command_line import RunCommand, Stub, StubAnswer, StubRequest
from registry.testing.process import AgentProcess

ENTRIES = [{"key": f"k/{number:03}", "value": "MQ=="} for number in range(200)]


class NoBadValues:
    def validate(self, writes: Sequence[KvWrite]) -> None:
        if any(write.value == b"bad" for write in writes):
            raise WriteRefused("a bad value")

    @hookimpl
    def registry_kv_validators(self) -> list[KvValidator]:
        return [KvValidator(name="no-bad", validate=self.validate)]


@pytest.fixture(scope="module")
def validating() -> Iterator[AgentThread]:
    with agent_thread({"no-bad": NoBadValues()}) as agent:
        yield agent


@pytest.mark.parametrize(
    ("value", "reason"),
    [(b"bad", "400 (a bad value)"), (b"v" * 600_000, "413 (")],
    ids=["validator", "size"],
)
def test_an_import_with_one_refused_key_writes_nothing(
    cli: RunCommand, validating: AgentThread, value: bytes, reason: str
) -> None:
    data = json.dumps([*ENTRIES, {"key": "k/z", "value": base64.b64encode(value).decode()}])
    done = cli("kv", "import", f"-http-addr={validating.http_address}", data)
    assert (done.status, done.out) == (1, "")
    assert f"key k/z: Unexpected response code: {reason}" in done.err
    assert done.err.endswith("; nothing was written\n")
    assert validating.client.kv_list("k/") == []


def test_a_dry_run_reports_a_conflict_and_never_writes(validating: AgentThread) -> None:
    client = validating.client
    dry = {"dry-run": True}
    client.put("/v1/kv/dry", dry, body=b"1", accept=(204,))
    stale = [{"KV": {"Verb": "cas", "Key": "dry", "Index": 5}}]
    client.put("/v1/txn", dry, json_body=stale, accept=(409,))
    client.put("/v1/kv/dry", {**dry, "cas": 0}, accept=(400,))
    client.delete("/v1/kv/dry", dry, accept=(400,))
    assert client.kv_get("dry") is None


@pytest.mark.parametrize(
    ("status", "outcome"),
    [
        (429, "the first 64 of 200 keys were written, up to k/063\n"),
        (500, "up to k/063; k/064 to k/127 may have been written, and no later key was\n"),
    ],
)
def test_an_interrupted_import_says_what_was_written(
    cli: RunCommand, stub: Stub, status: int, outcome: str
) -> None:
    def answer(request: StubRequest) -> StubAnswer:
        if "dry-run" in request.path:
            return 204, b""
        return (200, b'{"Errors":null}') if b"k/000" in request.body else (status, b"not now")

    stub.answers["PUT /v1/txn"] = answer
    done = cli("kv", "import", json.dumps(ENTRIES))
    assert (done.status, done.out.count("Imported: ")) == (1, 64)
    assert done.err.endswith(outcome)


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("kv put -modify-index=5 false/a 1", "-modify-index without -cas"),
        ("kv put -cas -modify-index=5 -acquire -session=s false/a", "more than one of"),
        ("kv put -acquire -release -session=s false/a", "more than one of"),
        ("services deregister -id=mistyped", "no service with the ID: mistyped"),
        ("services register .", "No service is defined in: ."),
    ],
)
def test_a_command_that_cannot_do_its_work_fails(
    registry: RunCommand, agent: AgentProcess, words: str, reason: str
) -> None:
    done = registry(*words.split())
    assert done.status == 1
    assert reason in done.err
    assert agent.client.kv_get("false/a") is None


def test_the_404_of_another_server_is_no_empty_export(cli: RunCommand, stub: Stub) -> None:
    assert cli("kv", "export")[:2] == (1, "")


@pytest.mark.parametrize("output", ["closed", "full"])
def test_output_that_cannot_be_written_fails(
    agent: AgentProcess, tmp_path: Path, output: str
) -> None:
    def prepare() -> None:
        if output == "closed":
            os.close(1)
        else:
            resource.setrlimit(resource.RLIMIT_FSIZE, (100, 100))

    agent.client.kv_put("false/long", b"v" * 1000)
    words = ["kv", "get", f"-http-addr={agent.http_address}", "false/long"]
    with (tmp_path / "out").open("wb") as file:
        done = subprocess.run(
            [sys.executable, "-uBm", "registry", *words],
            stdout=file,
            stderr=subprocess.PIPE,
            preexec_fn=prepare,
            check=False,
        )
    assert (done.returncode, done.stderr.count(b"\n")) == (1, 1)
