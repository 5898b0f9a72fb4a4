"""`kv`: reading, writing, importing, exporting, and error messages."""

import base64
import json
from pathlib import Path

import pytest

from registry.cli.table import load
from registry.testing.command_line import RunCommand, Stub
from registry.testing.process import AgentProcess


@pytest.fixture(autouse=True)
def _fresh(agent: AgentProcess) -> None:
    agent.client.kv_delete("k/", recurse=True)


@pytest.mark.parametrize(
    ("words", "stdin", "value"),
    [
        pytest.param(["v"], b"", b"v", id="text"),
        pytest.param([], b"", b"", id="nothing"),
        pytest.param([""], b"", b"", id="empty"),
        pytest.param(["-"], b"\x00\xff\n", b"\x00\xff\n", id="standard-input"),
        pytest.param(["@file"], b"", b"from\nfile\n", id="file"),
        pytest.param(["-5"], b"", b"-5", id="looks-like-a-flag"),
        pytest.param(["ä"], b"", "ä".encode(), id="unicode"),
    ],
)
def test_put_data(
    registry: RunCommand, agent: AgentProcess, words: list[str], stdin: bytes, value: bytes
) -> None:
    Path("file").write_bytes(b"from\nfile\n")
    done = registry("kv", "put", "k/a", *words, stdin=stdin)
    assert done == (0, "Success! Data written to: k/a\n", "")
    assert agent.client.kv_get("k/a") == value


@pytest.mark.parametrize("flags", ["0", "42", "0x10", "18446744073709551615"])
def test_put_flags(registry: RunCommand, flags: str) -> None:
    assert registry("kv", "put", f"-flags={flags}", "k/a", "v").status == 0
    shown = registry("kv", "get", "-detailed", "k/a").out.splitlines()
    assert shown[1] == f"Flags            {int(flags, 0)}"


@pytest.mark.parametrize(
    ("words", "message"),
    [
        pytest.param(["put"], "Error! Missing KEY argument", id="put-nothing"),
        pytest.param(["put", "a", "b", "c"], "expected 1 or 2, got 3", id="put-too-many"),
        pytest.param(
            ["put", "a", "@none"],
            "Error! Failed to read file: open none: no such file or directory",
            id="put-no-file",
        ),
        pytest.param(
            ["put", "-flags=-1", "a"], "for flag -flags: use a whole number", id="put-minus"
        ),
        pytest.param(
            ["put", "-flags=18446744073709551616", "a"], "value out of range", id="put-range"
        ),
        pytest.param(["put", "-acquire", "a"], "Error! Missing -session", id="put-session"),
        pytest.param(
            ["put", "-cas", "a"], "Must specify -modify-index with -cas!", id="put-cas-index"
        ),
        pytest.param(
            ["put", "-cas", "-modify-index=9", "k/a"],
            "Error! Did not write to k/a: CAS failed",
            id="put-cas",
        ),
        pytest.param(
            ["put", "-cas", "-modify-index=9", "/a"],
            "Error! Did not write to /a: Invalid key.",
            id="put-cas-slash",
        ),
        pytest.param(
            ["put", "-namespace=x", "a", "b"],
            "Error! Failed writing data: Unexpected response code: 400 (Bad request: ",
            id="put-namespace",
        ),
        pytest.param(["put", "/a", "b"], "Key must not begin with a '/': /a", id="put-slash"),
        pytest.param(
            ["put", "a", "@."], "Error! Failed to read file: read .: is a dir", id="put-directory"
        ),
        pytest.param(["get"], "Error! Missing KEY argument", id="get-nothing"),
        pytest.param(["get", "/"], "Error! Missing KEY argument", id="get-root"),
        pytest.param(["delete", "/"], "Error! Missing KEY argument", id="delete-root"),
        pytest.param(["get", "k/none"], "Error! No key exists at: k/none", id="get-none"),
        pytest.param(["get", "/k/none"], "Error! No key exists at: k/none", id="get-slash"),
        pytest.param(
            ["get", "-datacenter=dc9", "a"], "Unexpected response code: 500", id="get-datacenter"
        ),
        pytest.param(["delete"], "Error! Missing KEY argument", id="delete-nothing"),
        pytest.param(
            ["delete", "-cas", "-modify-index=1", "-recurse", "a"],
            "Cannot specify both",
            id="delete-both",
        ),
        pytest.param(
            ["delete", "-datacenter=dc9", "a"], "Error deleting key a: Unex", id="delete-failed"
        ),
        pytest.param(["delete", "-cas", "a"], "Must specify -modify-index", id="delete-cas-index"),
        pytest.param(
            ["delete", "-modify-index=1", "a"], "without -cas!", id="delete-index-without"
        ),
        pytest.param(["import"], "Error! Missing DATA argument", id="import-nothing"),
        pytest.param(["import", "a", "b"], "expected 1, got 2", id="import-too-many"),
        pytest.param(["import", ""], "Error! Empty DATA argument", id="import-empty"),
        pytest.param(["import", "{a"], "line 1, column 2: write a name in double", id="import-bad"),
        pytest.param(["import", __file__], f"write @{__file__}", id="import-without-at"),
        pytest.param(["import", "[" * 500_000], "invalid JSON", id="import-deep"),
        pytest.param(["import", "[{ "], "missing } or ] at the end", id="import-cut"),
        pytest.param(
            ["import", "{}"],
            "data: give a list as `kv export` writes it",
            id="import-object",
        ),
        pytest.param(
            ["import", "[[]]"],
            "data: entry 1 must be an object",
            id="import-list",
        ),
        pytest.param(
            ["import", '[{"key":1}]'],
            '"key" of entry 1 must be a string',
            id="import-key",
        ),
        pytest.param(
            ["import", '[{"key":"k/a","flags":-1}]'],
            '"flags" of entry 1 must be a whole number',
            id="import-flags",
        ),
        pytest.param(
            ["import", '[{"key":"k/a","flags":true}]'],
            '"flags" of entry 1 must be a whole number',
            id="import-truth",
        ),
        pytest.param(
            ["import", '[{"key":"k/a","value":"?"}]'],
            "Error base 64 decoding value for key k/a",
            id="import-base64",
        ),
    ],
)
def test_refusals(registry: RunCommand, words: list[str], message: str) -> None:
    done = registry("kv", *words)
    assert (done.status, done.out) == (1, "")
    assert message in done.err


@pytest.mark.parametrize(
    ("words", "out"),
    [
        pytest.param(["k/a"], "one\n", id="value"),
        pytest.param(["/k/a"], "one\n", id="slash-dropped"),
        pytest.param(["-base64", "k/a"], "b25l\n", id="base64"),
        pytest.param(["-recurse", "k/"], "k/a:one\nk/b/c:\nk/b/d:two\n", id="recurse"),
        pytest.param(["-recurse", "-base64", "k/b"], "k/b/c:\nk/b/d:dHdv\n", id="recurse-base64"),
        pytest.param(["-recurse", "k/none"], "", id="recurse-nothing"),
        pytest.param(["-keys", "k/"], "k/a\nk/b/\n", id="keys"),
        pytest.param(["-keys", "-separator=", "k/"], "k/a\nk/b/c\nk/b/d\n", id="keys-all"),
        pytest.param(["-keys", "-recurse", "k/"], "k/a\nk/b/c\nk/b/d\n", id="keys-recurse"),
        pytest.param(["-keys", "k/none"], "", id="keys-nothing"),
    ],
)
def test_get(registry: RunCommand, agent: AgentProcess, words: list[str], out: str) -> None:
    for key, value in (("k/a", b"one"), ("k/b/c", b""), ("k/b/d", b"two")):
        agent.client.kv_put(key, value)
    assert registry("kv", "get", *words) == (0, out, "")


def test_detailed(registry: RunCommand, agent: AgentProcess) -> None:
    agent.client.kv_put("k/a", b"one")
    agent.client.kv_put("k/b", b"")
    first, second = registry("kv", "get", "-recurse", "-detailed", "k/").out.split("\n\n")
    names = [line.split()[0] for line in first.splitlines()]
    assert names == ["CreateIndex", "Flags", "Key", "LockIndex", "ModifyIndex", "Session", "Value"]
    assert first.splitlines()[5:] == ["Session          -", "Value            one"]
    assert second.endswith("\nValue            \n")


def test_locks(registry: RunCommand, agent: AgentProcess) -> None:
    first, second = (
        agent.client.put("/v1/session/create", json_body={}).json()["ID"] for _ in range(2)
    )
    take = ("kv", "put", "-acquire")
    give = ("kv", "put", "-release")
    assert registry(*take, f"-session={first}", "k/l").out == "Success! Lock acquired on: k/l\n"
    assert registry(*take, f"-session={second}", "k/l").err == "Error! Did not acquire lock\n"
    assert registry(*give, f"-session={second}", "k/l").err == "Error! Did not release lock\n"
    assert f"Session          {first}" in registry("kv", "get", "-detailed", "k/l").out
    assert registry(*give, f"-session={first}", "k/l").out == "Success! Lock released on: k/l\n"


@pytest.mark.parametrize(
    ("data", "value", "at"),
    [
        pytest.param(b"aGVsbG8=\n", "hello", None, id="line-end"),
        pytest.param(b"aGVs\r\nbG8=", "hello", None, id="line-end-inside"),
        pytest.param(b"", "", None, id="nothing"),
        pytest.param(b"?", "", 0, id="no-base64"),
        pytest.param(b"aGVsb", "", 4, id="cut"),
        pytest.param(b"aGVsbG8=aGVs", "", 8, id="goes-on"),
    ],
)
def test_only_valid_base64_is_written(
    registry: RunCommand, data: bytes, value: str, at: int | None
) -> None:
    done = registry("kv", "put", "-base64", "k/a", "-", stdin=data)
    error = f"Error! Cannot base 64 decode data: illegal base64 data at input byte {at}\n"
    assert done == ((0, "Success! Data written to: k/a\n", "") if at is None else (1, "", error))
    assert registry("kv", "get", "k/a").out == (f"{value}\n" if at is None else "")


def test_keys_with_a_double_slash(registry: RunCommand, agent: AgentProcess) -> None:
    agent.client.kv_put("k/s", b"there")
    assert registry("kv", "put", "k//s", "v").status == 0
    assert registry("kv", "get", "k//s").out == "v\n"
    assert registry("kv", "delete", "k//s").status == 0
    assert agent.client.kv_get("k/s") == b"there"


def test_check_and_set(registry: RunCommand, agent: AgentProcess) -> None:
    agent.client.kv_put("k/a", b"v")
    index = agent.client.kv_list("k/a")[0]["ModifyIndex"]
    stale = registry("kv", "delete", "-cas", "-modify-index=1", "k/a")
    assert stale == (1, "", "Error! Did not delete key k/a: CAS failed\n")
    assert registry("kv", "delete", "-cas", f"-modify-index={index}", "k/a").out == (
        "Success! Deleted key: k/a\n"
    )


def test_delete_a_prefix(registry: RunCommand, agent: AgentProcess) -> None:
    agent.client.kv_put("k/a", b"")
    agent.client.kv_put("k/b", b"")
    assert registry("kv", "delete", "-recurse", "k/") == (
        0,
        "Success! Deleted keys with prefix: k/\n",
        "",
    )
    assert agent.client.kv_list("k/") == []


def test_export_and_import(registry: RunCommand, agent: AgentProcess) -> None:
    agent.client.kv_put("k/a", b"\x00\xff", flags=7)
    agent.client.kv_put("k/b", b"")
    exported = registry("kv", "export", "k/").out
    assert exported.startswith('[\n\t{\n\t\t"key": "k/a",\n\t\t"flags": 7,\n\t\t"value": "AP8="')
    assert registry("kv", "export", "k/none").out == "[]\n"
    agent.client.kv_delete("k/", recurse=True)
    done = registry("kv", "import", "-", stdin=exported.encode())
    assert done == (0, "Imported: k/a\nImported: k/b\n", "")
    assert agent.client.kv_get("k/a") == b"\x00\xff"
    assert registry("kv", "export", "k/").out == exported


def test_export_escapes_like_consul(registry: RunCommand, agent: AgentProcess) -> None:
    agent.client.kv_put("k/<&>\u00e9", b"")
    assert '"key": "k/\\u003c\\u0026\\u003e\u00e9"' in registry("kv", "export", "k/").out
    assert registry("kv", "import", "null") == (0, "", "")


def test_import_accepts_files_of_other_programs(registry: RunCommand, agent: AgentProcess) -> None:
    """Field names in any letter case, and missing flags and values."""
    value = base64.b64encode(b"v").decode()
    listed = {"Key": "k/c", "Value": None, "ModifyIndex": 7}  # as the API lists an empty key
    data = json.dumps([{"Key": "k/a", "Value": value, "Flags": 3}, {"key": "k/b"}, listed])
    assert registry("kv", "import", data).status == 0
    assert [entry["Flags"] for entry in agent.client.kv_list("k/")] == [3, 0, 0]


@pytest.mark.parametrize(
    ("last", "reason"),
    [
        ({"key": "k/z", "value": "?"}, "base 64 decoding value for key k/z"),
        ({"key": "k/z", "key_base64": "?"}, "base 64 decoding name of key k/z"),
        ({"value": ""}, "Missing key name"),
        ({"key": "k/z", "flags": "1"}, "must be a whole number"),
        ({"key": "k/z", "vaule": "dg=="}, 'entry 2 has no "value", but the unknown field "vaule"'),
        ({"Key": "k/z", "Flags": 1, "data": None}, 'the unknown field "data"'),
    ],
)
def test_nothing_of_an_invalid_file_is_imported(
    cli: RunCommand, stub: Stub, last: dict[str, object], reason: str
) -> None:
    done = cli("kv", "import", json.dumps([{"key": "k/a", "value": ""}, last]))
    assert (done.status, done.out) == (1, "")
    assert reason in done.err
    assert stub.requests == []


def test_an_import_writes_many_keys_at_a_time(registry: RunCommand, agent: AgentProcess) -> None:
    big = base64.b64encode(b"v" * 500_000).decode()
    entries = [{"key": f"k/{number:03}", "value": "MQ=="} for number in range(150)]
    entries[70]["value"] = big
    before = _index(agent)
    done = registry("kv", "import", json.dumps(entries))
    assert (done.status, done.out.count("Imported: k/"), done.err) == (0, 150, "")
    assert _index(agent) - before < 20  # each transaction is one log entry
    found = {entry["Key"]: entry["Value"] for entry in agent.client.kv_list("k/")}
    assert found == {entry["key"]: entry["value"] for entry in entries}


def _index(agent: AgentProcess) -> int:
    agent.client.kv_put("k/index", b"")
    index = int(agent.client.get("/v1/kv/k/index").json()[0]["ModifyIndex"])
    agent.client.kv_delete("k/index")
    return index


def test_a_single_surrogate_is_replaced(registry: RunCommand, agent: AgentProcess) -> None:
    done = registry("kv", "import", r'[{"key":"k/\ud800"},{"key":"k/\ud83d\ude00"}]')
    assert (done.status, done.out) == (0, "Imported: k/\ufffd\nImported: k/\U0001f600\n")


def test_an_import_stops_at_a_refused_key_and_names_it(cli: RunCommand, stub: Stub) -> None:
    stub.answer("PUT /v1/txn", b"not this one", status=400)
    stub.answer("PUT /v1/kv/k/a", True)
    stub.answer("PUT /v1/kv/k/b", b"not this one", status=400)
    done = cli("kv", "import", json.dumps([{"key": f"k/{name}"} for name in "abc"]))
    assert done.out == "Imported: k/a\n"
    assert "writing data for key k/b: Unexpected response code: 400 (not this one)" in done.err


def test_an_import_shows_its_progress_on_a_terminal(
    cli: RunCommand, stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    stub.answer("PUT /v1/txn", {"Results": [], "Errors": None})
    entries = json.dumps([{"key": f"k/{number}"} for number in range(128)])
    assert cli("kv", "import", entries).err == ""
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    shown = cli("kv", "import", entries).err.replace("\r\x1b[K", "|")
    assert shown == "|50 % (64 of 128 keys)|100 % (128 of 128 keys)\n"


def test_a_failed_read_shows_the_explanation(cli: RunCommand, stub: Stub) -> None:
    stub.answer("GET /v1/kv/a", b"the reason", status=500)
    assert cli("kv", "get", "a").err == (
        "Error querying registry agent: Unexpected response code: 500 (the reason)\n"
    )


def test_the_help_shows_examples() -> None:
    assert "registry kv get -recurse app/" in load("kv get").help()


def test_import_reads_what_powershell_has_saved(registry: RunCommand, tmp_path: Path) -> None:
    text = '[{"key": "powershell/é", "value": "YQ=="}]'
    (path := tmp_path / "export.json").write_text(text, "latin-1")
    assert "save it as UTF-8 (at line 1)" in registry("kv", "import", f"@{path}").err
    path.write_text(text, "utf-16")
    assert registry("kv", "import", f"@{path}").status == 0
    assert registry("kv", "get", "powershell/é").out == "a\n"
