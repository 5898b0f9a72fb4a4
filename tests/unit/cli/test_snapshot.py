"""`snapshot`: save, inspect and restore. Damaged files are detected."""

import gzip
import hashlib
import io
import json
import re
import stat
import tarfile
import threading
from pathlib import Path
from typing import Any

import pytest

from registry.cli.commands.snapshot import progress_text, verify
from registry.errors import Corrupt
from registry.testing.command_line import RunCommand, Stub, StubRequest
from registry.testing.process import AgentProcess
from support.from_consul.consul_archives import key, write_records

OF_CONSUL = Path(__file__).parents[1] / "features/from_consul/testdata/consul-1.8.4.snap"
META = {"Version": 1, "ID": "2-7-1", "Index": 7, "Term": 2, "Size": 5}


def archive(path: Path, members: dict[str, bytes], *, kind: bytes = tarfile.REGTYPE) -> Path:
    with tarfile.open(path, "w:gz") as tar:
        for name, content in members.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            entry.type = kind
            tar.addfile(entry, io.BytesIO(content))
    return path


def sums(members: dict[str, bytes]) -> bytes:
    lines = (f"{hashlib.sha256(data).hexdigest()}  {name}\n" for name, data in members.items())
    return "".join(lines).encode()


def snapshot(path: Path, meta: Any = META, **more: bytes) -> Path:
    members = {"meta.json": json.dumps(meta).encode(), "state.bin": b"state"}
    members["SHA256SUMS"] = sums(members)
    return archive(path, {**members, **{name.replace("_", "."): x for name, x in more.items()}})


def test_save_and_restore(registry: RunCommand, agent: AgentProcess, tmp_path: Path) -> None:
    agent.client.kv_put("snap/a", b"before")
    file = tmp_path / "back.snap"
    saved = registry("snapshot", "save", "back.snap")
    index = verify(file)["Index"]
    assert saved == (0, f"Saved and verified snapshot to index {index}\n", "")
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert [each.name for each in tmp_path.iterdir()] == ["back.snap"]
    agent.client.kv_put("snap/a", b"after")
    assert registry("snapshot", "restore", "back.snap") == (0, "Restored snapshot\n", "")
    assert agent.client.kv_get("snap/a") == b"before"


def test_save_for_consul(registry: RunCommand, agent: AgentProcess) -> None:
    agent.client.kv_put("snap/odd ", b"")
    status, _, err = registry("snapshot", "save", "-consul-version=1.8.4", "back.snap")
    agent.client.kv_delete("snap/odd ")
    assert (status, "may not take their names in a URL" in err) == (0, True)
    assert "This is a snapshot of Consul" in registry("snapshot", "inspect", "back.snap")[1]
    status, _, err = registry("snapshot", "save", "-consul-version=1.2", "back.snap")
    assert (status, '"1.2" is not Consul 1.7 or later' in err) == (1, True)


def test_inspect_a_snapshot_of_another_program(cli: RunCommand, tmp_path: Path) -> None:
    snapshot(tmp_path / "a.snap")
    status, out, err = cli("snapshot", "inspect", "a.snap")
    assert (status, out) == (
        0,
        "ID           2-7-1\nSize         5\nIndex        7\nTerm         2\nVersion      1\n",
    )
    assert "this program cannot restore it" in err
    status, out, err = cli("snapshot", "inspect", "-format=json", "a.snap")
    assert (status, list(json.loads(out))) == (0, ["Meta"])
    assert "this program cannot restore it" in err
    for words in (["inspect", "-kvdetails"], ["decode"]):
        status, _, err = cli("snapshot", *words, "a.snap")
        assert (status, err.startswith("Error reading the state")) == (1, True)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        pytest.param(["save"], "Missing FILE argument", id="save-nothing"),
        pytest.param(["save", "a", "b"], "Too many arguments (expected 1, got 2)", id="save-two"),
        pytest.param(
            ["save", "no/dir/a"],
            "Error writing unverified snapshot file: open no/dir/a: no",
            id="save-where",
        ),
        pytest.param(["restore"], "Missing FILE argument", id="restore-nothing"),
        pytest.param(["restore", "none"], "Error opening snapshot file: open none", id="restore"),
        pytest.param(["inspect"], "Missing FILE argument", id="inspect-nothing"),
        pytest.param(["inspect", "none"], "Error opening snapshot file: open none", id="inspect"),
    ],
)
def test_invalid_arguments_are_refused(
    registry: RunCommand, words: list[str], message: str
) -> None:
    done = registry("snapshot", *words)
    assert (done.status, done.out) == (1, "")
    assert done.err.startswith(message)


def test_the_server_refuses_a_damaged_file(registry: RunCommand, tmp_path: Path) -> None:
    (tmp_path / "bad").write_bytes(b"not a snapshot")
    done = registry("snapshot", "restore", "bad")
    assert (done.status, done.out) == (1, "")
    assert done.err.startswith("Error restoring snapshot: Unexpected response code: 500 (")


def test_a_failed_save_keeps_the_old_file(cli: RunCommand, stub: Stub, tmp_path: Path) -> None:
    (tmp_path / "a.snap").write_bytes(b"yesterday's")
    stub.answer("GET /v1/snapshot", b"half a file")
    done = cli("snapshot", "save", "a.snap")
    assert (done.status, done.out) == (1, "")
    assert done.err.startswith("Error verifying snapshot file: failed to decompress snapshot")
    stub.answer("GET /v1/snapshot", b"no leader", status=500)
    done = cli("snapshot", "save", "a.snap")
    assert done.err == "Error saving snapshot: Unexpected response code: 500 (no leader)\n"
    assert (tmp_path / "a.snap").read_bytes() == b"yesterday's"
    assert [each.name for each in tmp_path.iterdir()] == ["a.snap"]


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        pytest.param(lambda raw: b"", "did not write it", id="empty"),
        pytest.param(lambda raw: b"text", "did not write it", id="short"),
        pytest.param(lambda raw: b"a longer text", "did not write it", id="no-gzip"),
        pytest.param(lambda raw: raw[: len(raw) // 2], "failed to|hash check", id="cut"),
        pytest.param(lambda raw: gzip.compress(b"text" * 999), "failed to decompress", id="no-tar"),
    ],
)
def test_damaged_files(tmp_path: Path, damage: Any, message: str) -> None:
    file = snapshot(tmp_path / "a")
    file.write_bytes(damage(file.read_bytes()))
    with pytest.raises(Corrupt, match=message):
        verify(file)


@pytest.mark.parametrize(
    ("more", "message"),
    [
        pytest.param({"state_bin": b"other"}, 'hash check failed for "state.bin"', id="state"),
        pytest.param({"meta_json": b"{}"}, 'hash check failed for "meta.json"', id="meta"),
        pytest.param({"SHA256SUMS": b""}, "hash check failed", id="sums"),
    ],
)
def test_changed_members(tmp_path: Path, more: dict[str, bytes], message: str) -> None:
    with pytest.raises(Corrupt, match=message):
        verify(snapshot(tmp_path / "a", **more))


@pytest.mark.parametrize(
    ("meta", "message"),
    [
        pytest.param({**META, "Version": 2}, "unsupported snapshot version", id="version"),
        pytest.param([], "unsupported snapshot version", id="no-object"),
        pytest.param({"Version": 1, "ID": "x"}, "meta.json has no Index, Size, Term", id="fields"),
    ],
)
def test_invalid_metadata(tmp_path: Path, meta: Any, message: str) -> None:
    with pytest.raises(Corrupt, match=message):
        verify(snapshot(tmp_path / "a", meta))


def test_archives_that_are_not_snapshots(tmp_path: Path) -> None:
    members = {"meta.json": b"{", "state.bin": b""}
    broken = archive(tmp_path / "a", {**members, "SHA256SUMS": sums(members)})
    with pytest.raises(Corrupt, match=r"failed to decode meta\.json"):
        verify(broken)
    with pytest.raises(Corrupt, match="hash check failed"):
        verify(archive(tmp_path / "b", {"readme": b"hello"}))
    with pytest.raises(Corrupt, match='unexpected file "dir" in snapshot'):
        verify(archive(tmp_path / "c", {"dir": b""}, kind=tarfile.DIRTYPE))


def test_a_long_restore_reports_its_progress(
    cli: RunCommand, stub: Stub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    messages: list[str] = []
    twice = threading.Event()

    def record(text: str) -> None:
        messages.append(text)
        if len(messages) >= 2:
            twice.set()

    def restored(request: StubRequest) -> tuple[int, bytes]:
        assert request.body == (tmp_path / "a.snap").read_bytes()
        messages.clear()  # those from the time of sending
        twice.clear()
        assert twice.wait(20)
        return 200, b""

    monkeypatch.setattr("registry.cli.commands.snapshot.PROGRESS_INTERVAL_S", 0.01)
    monkeypatch.setattr("registry.cli.commands.snapshot.say_progress", record)
    stub.answers["PUT /v1/snapshot"] = restored
    snapshot(tmp_path / "a.snap")
    assert cli("snapshot", "restore", "a.snap") == (0, "Restored snapshot\n", "")
    assert re.fullmatch(r"The servers are restoring the snapshot; \d+ s so far", messages[-1])


@pytest.mark.parametrize(
    ("sent", "text"),
    [
        (500, "Sent 50 % of the snapshot after 5 s"),
        (1000, "The servers are restoring the snapshot; 5 s so far"),
    ],
)
def test_progress(sent: int, text: str) -> None:
    assert progress_text(sent, 1000, 5.1) == text


def test_inspect_a_snapshot_of_consul(cli: RunCommand, tmp_path: Path) -> None:
    status, out, err = cli("snapshot", "inspect", str(OF_CONSUL))
    assert (status, err) == (0, "")
    assert "\n        8  keys\n" in out
    assert "Skipped:\n        1  intentions: no service mesh\n" in out
    assert '"Key":"app/port"' in cli("snapshot", "decode", str(OF_CONSUL)).out

    write_records(tmp_path / "a", [key("a"), (27, {"Name": "m", "Type": "aws-iam"})])
    status, out, err = cli("snapshot", "inspect", "-format=json", "a")
    report = json.loads(out)["Consul"]
    assert (status, report["Taken"]) == (0, {"keys": 1})
    assert [(each["Count"], each["Names"]) for each in report["Refused"]] == [(1, ["m"])]
    assert 'cannot restore it: auth methods ("m")' in err
    assert cli("snapshot", "decode", "a").status == 1


def test_a_prefix_of_a_snapshot_is_exported_as_the_agent_did(
    registry: RunCommand, cli: RunCommand, agent: AgentProcess
) -> None:
    values = {"a": b"\x00\xff<\n", "empty/": b"", "%FF": b"odd", "b%20c": b"1", "%C3%A4": b"2"}
    for name, value in values.items():
        agent.client.request("PUT", f"/v1/kv/saved/{name}?flags={2**64 - 1}", body=value)
    agent.client.kv_put("saved-too", b"outside")
    exported = registry("kv", "export", "saved/").out
    assert len(json.loads(exported)) == len(values)
    assert registry("snapshot", "save", "back.snap").status == 0
    assert registry("kv", "delete", "-recurse", "saved/").status == 0
    for prefix in ("saved/", "/saved/"):
        words = "kv", "export", "-http-addr=127.0.0.1:1", "-snapshot=back.snap", prefix
        assert cli(*words) == (0, exported, "")
    assert registry("kv", "import", exported).status == 0
    assert registry("kv", "export", "saved/").out == exported


def test_keys_are_exported_from_a_snapshot_of_consul_that_cannot_be_restored(
    cli: RunCommand, tmp_path: Path
) -> None:
    records = [key("a/2", None), key("b"), key("a/1", Flags=7), (27, {"Name": "m", "Type": "x"})]
    write_records(tmp_path / "consul.snap", records)
    status, out, err = cli("kv", "export", "-snapshot=consul.snap", "a/")
    expected = [
        {"key": "a/1", "flags": 7, "value": "dg=="},
        {"key": "a/2", "flags": 0, "value": ""},
    ]
    assert (status, json.loads(out), err) == (0, expected, "")
    assert len(json.loads(cli("kv", "export", f"-snapshot={OF_CONSUL}").out)) == 8
    status, out, err = cli("kv", "export", "-snapshot=consul.snap", "c/")
    assert (status, out, 'no key that begins with "c/"' in err) == (0, "[]\n", True)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("", "needs the name of a file"),
        ("missing", "Error opening snapshot file"),
        ("cut", "Error verifying snapshot"),
        ("no-state", "Error reading the state"),
    ],
)
def test_a_bad_snapshot_exports_nothing(
    cli: RunCommand, tmp_path: Path, name: str, text: str
) -> None:
    (tmp_path / "cut").write_bytes(OF_CONSUL.read_bytes()[:200])
    snapshot(tmp_path / "no-state")
    status, out, err = cli("kv", "export", f"-snapshot={name}", "a/")
    assert (status, out, text in err, err.count("\n")) == (1, "", True, 1)
