"""A missing secrets key is noticed before it costs a secret: by a restore, a vote and `status`."""

import hashlib
import json
from base64 import b64decode
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from registry.cli.main import main
from registry.server.secrets import census
from registry.testing.process import wait_until
from support.access.guarded import ROOT, GuardedThread, guarded_thread
from support.access.secrets import with_secrets
from support.leaks.cluster import new_key, write_keys

OLD = new_key()
NEW = new_key()
OLD_ID, NEW_ID = (hashlib.sha256(b64decode(key)).hexdigest()[:16] for key in (OLD, NEW))


def server(root: Path, name: str, key: str, flag: str = "-bootstrap") -> Any:
    secrets = {"key_file": write_keys(root / f"{name}.keys", key)}
    autopilot = {"server_stabilization_time": "1ms", "last_contact_threshold": "1h"}
    return guarded_thread(root, name, "-server", flag, secrets=secrets, autopilot=autopilot)


def use_keys(root: Path, agent: GuardedThread, *keys: str) -> None:
    write_keys(root / f"{agent.name}.keys", *keys)
    agent.ok("PUT agent/reload")


def run(agent: GuardedThread, name: str, *words: str) -> int:
    return main([*name.split(), f"-http-addr={agent.address}", f"-token={ROOT}", *words])


def release(agent: GuardedThread, app: str, password: str = "text") -> None:
    for body in with_secrets(app, password=password):
        agent.ok("PUT release/apply", body=body)


def needed(agent: GuardedThread) -> dict[str, Any]:
    found = agent.ok("GET operator/secrets-keys")["Needed"]
    return {each["Fingerprint"]: each["Secrets"] for each in found}


def findings(agent: GuardedThread, check: str = "secrets") -> list[tuple[str, str]]:
    """The node and severity of each finding that names the new key."""
    found = [each for each in agent.ok("GET operator/findings") if each["Check"] == check]
    return [(each["Node"], each["Severity"]) for each in found if NEW_ID in each["Text"]]


def voters(agent: GuardedThread) -> set[str]:
    servers = agent.ok("GET operator/raft/configuration")["Servers"]
    return {each["Node"] for each in servers if each["Voter"]}


def test_a_restore_with_the_retired_key_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = str(tmp_path / "saved.snap")
    with server(tmp_path, "a", OLD) as agent:
        release(agent, "web", "first")
        use_keys(tmp_path, agent, NEW, OLD)
        release(agent, "web", "second")
        counts = {OLD_ID: {"releases": 1}, NEW_ID: {"releases": 1}}
        assert needed(agent) == counts
        assert run(agent, "snapshot save", file) == main(["snapshot", "inspect", file]) == 0
        assert f"\n  {OLD_ID} (releases: 1)" in capsys.readouterr().out
    assert main(["snapshot", "inspect", "-format=json", file]) == 0
    listed = json.loads(capsys.readouterr().out)["SecretsKeys"]
    assert {each["Fingerprint"]: each["Secrets"] for each in listed} == counts

    with server(tmp_path, "b", OLD) as agent:
        assert run(agent, "snapshot restore", file) == 1
        said = capsys.readouterr().err
        assert (NEW_ID in said, "missing on b" in said, OLD_ID in said) == (True, True, False)
        assert agent.send("GET appconfig/web").status == 404
        assert run(agent, "snapshot restore", "-allow-missing-keys", file) == 0
        assert run(agent, "appconfig render", "web") == 1
        assert f"lacks the key whose SHA-256 starts with {NEW_ID}" in capsys.readouterr().err
        assert findings(agent) == [("b", "critical")]
        write_keys(tmp_path / "b.keys", OLD, NEW)
        assert findings(agent) == []
        assert run(agent, "snapshot restore", file) == 0
        assert agent.ok("GET appconfig/web") == {"password": "second"}


def test_checks_do_not_scan_a_large_state_after_each_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(census, "ROWS_PER_REST_S", 0.001)
    with server(tmp_path, "a", NEW) as agent:
        release(agent, "a")
        assert findings(agent) == []
        monkeypatch.setattr(census, "KeyCensus", scans := Mock(wraps=census.KeyCensus))
        release(agent, "b")
        assert (findings(agent), scans.call_count) == ([], 0)
        write_keys(tmp_path / "a.keys", OLD)
        assert findings(agent) == [("a", "critical")]


def test_the_finding_follows_the_last_secret_of_a_lost_key(tmp_path: Path) -> None:
    with server(tmp_path, "a", NEW) as agent:
        release(agent, "web")
        write_keys(tmp_path / "a.keys", OLD)  # reads work until the next reload
        assert findings(agent) == [("a", "critical")]
        assert run(agent, "release unset", "web", "password") == 0
        assert findings(agent) == [("a", "critical")]  # the earlier release still has it
        agent.ok("PUT release/purge/2")
        assert findings(agent) == []


@pytest.mark.slow
def test_a_server_gets_its_vote_only_with_the_keys_that_the_voters_have(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def refusals() -> list[str]:
        return [each for each in caplog.messages if "gets no vote" in each and NEW_ID in each]

    with server(tmp_path, "a", new_key()) as first, ExitStack() as stack:
        release(first, "lost", "no server will have its key")
        use_keys(tmp_path, first, NEW)
        release(first, "k")
        join = f"-retry-join=127.0.0.1:{first.ok('GET agent/self')['Member']['Port']}"
        stack.enter_context(server(tmp_path, "b", OLD, join))
        wait_until(lambda: len(refusals()) >= 2, "the reason in the logs of both servers")
        stack.enter_context(server(tmp_path, "c", NEW, join))
        wait_until(lambda: "c" in voters(first), "the vote of a later server")
        assert voters(first) == {"a", "c"}
        wait_until(lambda: findings(first) == [("b", "critical")], "the finding")
        wait_until(lambda: findings(first, "secrets-keys") == [("b", "warning")], "the comparison")
        write_keys(tmp_path / "b.keys", NEW)
        wait_until(lambda: "b" in voters(first), "the vote")
