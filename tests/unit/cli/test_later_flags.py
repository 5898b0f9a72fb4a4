"""The commands and flags that Consul has added since 1.8."""

import json
import tarfile
from pathlib import Path

import pytest

from registry import COMPATIBLE_VERSION
from registry.testing.command_line import RunCommand, Stub
from registry.testing.process import AgentProcess


def test_cas_with_index_0_only_creates(registry: RunCommand) -> None:
    put = ("kv", "put", "-cas", "-modify-index=0", "later/new")
    assert registry(*put, "first").status == 0
    assert registry(*put, "second") == (1, "", "Error! Did not write to later/new: CAS failed\n")
    assert registry("kv", "get", "later/new").out == "first\n"


@pytest.mark.parametrize("prefix", ["later/in", "later/in/", "/later/in"])
def test_import_below_a_prefix(registry: RunCommand, prefix: str) -> None:
    data = json.dumps([{"key": "a", "value": "eA=="}, {"key": "/dir/"}])
    done = registry("kv", "import", f"-prefix={prefix}", data)
    assert done == (0, "Imported: later/in/a\nImported: later/in/dir/\n", "")
    assert registry("kv", "get", "later/in/a").out == "x\n"


def test_members_with_a_filter(registry: RunCommand) -> None:
    assert "cli-node" in registry("members", '-filter=Tags["dc"] == dc1').out
    assert registry("members", '-filter=Tags["dc"] == dc2') == (2, "", "")


def test_watch_with_a_filter(registry: RunCommand) -> None:
    watch = ("watch", "-type=nodes")
    assert "cli-node" in registry(*watch, '-filter=Node == "cli-node"').out
    assert registry(*watch, "-filter=Node == other") == (0, "[]\n", "")
    assert "[filter]" in registry("watch", "-type=key", "-key=a", "-filter=x").err


@pytest.mark.parametrize("program", [(), ("true",)], ids=["once", "handler"])
def test_watch_ends_for_a_misspelled_filter(registry: RunCommand, program: tuple[str, ...]) -> None:
    done = registry("watch", "-type=nodes", "-filter=Nod == a", *program)
    assert done == (1, "", 'Invalid -filter: Selector "Nod" is not valid\n')


def test_the_primary_keys(cli: RunCommand, stub: Stub) -> None:
    keys = {"Keys": {"old": 2, "new": 2}, "PrimaryKeys": {"new": 1}, "NumNodes": 2}
    stub.answer("GET /v1/operator/keyring", [{"WAN": True, "Messages": None, **keys}])
    done = cli("keyring", "-list-primary", "-local-only")
    assert done.out.endswith("primary encryption keys...\n\nWAN:\n  new [1/2]\n")
    assert stub.requests[0].path.endswith("?local-only=true")
    assert cli("keyring", "-list-primary", "-list").err == "Only a single action is allowed\n"


def test_the_state_of_autopilot(registry: RunCommand, agent: AgentProcess) -> None:
    node_id = agent.client.get("/v1/agent/self").json()["Config"]["NodeID"]
    lines = registry("operator", "autopilot", "state").out.splitlines()
    assert lines[3:8] == [
        f"Leader:                       {node_id}",
        "Voters:",
        f"   {node_id}",
        "Servers:",
        f"   {node_id}",
    ]
    assert "      Status:          leader" in lines
    state = json.loads(registry("operator", "autopilot", "state", "-format=json").out)
    assert state["Servers"][node_id]["Name"] == "cli-node"
    assert registry("operator", "autopilot", "state", "-format=x").status == 1


def test_peers_with_their_progress(cli: RunCommand, stub: Stub) -> None:
    peer = {"Node": "n", "Address": "x", "Voter": True, "ProtocolVersion": "3"}
    peers = [{**peer, "ID": name, "Leader": name == "a"} for name in "abc"]
    stub.answer("GET /v1/operator/raft/configuration", {"Servers": peers})
    state = {"Leader": "a", "Servers": {"a": {"LastIndex": 9}, "b": {"LastIndex": 7}}}
    stub.answer("GET /v1/operator/autopilot/state", state)
    lines = cli("operator", "raft", "list-peers", "-detailed").out.splitlines()
    assert [" ".join(line.split()[6:]) for line in lines] == [
        "Commit Index Trails Leader By",
        "9 -",
        "7 2 commits",
        "- -",
    ]


def test_the_name_of_a_snapshot(registry: RunCommand, tmp_path: Path) -> None:
    assert registry("snapshot", "save", "-append-filename=node,status,dc,version", "a.tgz")[0] == 0
    refused = registry("snapshot", "save", "-append-filename=date", "b.tgz")
    assert (refused.status, "version, dc, node, status" in refused.err) == (1, True)
    names = [each.name for each in tmp_path.iterdir()]
    assert names == [f"a-{COMPATIBLE_VERSION}-dc1-cli-node-leader.tgz"]


def test_the_content_of_a_snapshot(registry: RunCommand, agent: AgentProcess) -> None:
    for key, size in {"sized/a/1": 3000, "sized/a/2": 3000, "sized/b": 1, "other": 1}.items():
        agent.client.kv_put(key, b"x" * size)
    session = agent.client.put("/v1/session/create").json()["ID"]
    registry("snapshot", "save", "a.snap")
    agent.client.put(f"/v1/session/destroy/{session}")

    details = ("snapshot", "inspect", "-kvdetails", "-kvfilter=sized/")
    _, types, keys = registry(*details, "a.snap").out.split("\n\n")
    assert {"KVS", "Register", "Session"} < {line.split()[0] for line in types.splitlines()}
    assert keys.splitlines()[2].split() == ["sized/a", "2", "5.9KB"]
    assert len(keys.splitlines()) == 6
    report = json.loads(registry(*details, "-kvdepth=1", "-format=json", "a.snap").out)
    assert report["StatsKV"] == [{"Name": "sized", "Sum": report["TotalSizeKV"], "Count": 3}]
    assert 6001 < report["TotalSizeKV"] < report["TotalSize"] < report["Meta"]["Size"]

    header, *records = map(json.loads, registry("snapshot", "decode", "a.snap").out.splitlines())
    assert (header["Type"], header["Data"]["ID"]) == ("SnapshotHeader", report["Meta"]["ID"])
    data = [(each["Type"], each["Data"]) for each in records]
    assert [each["Value"] for _, each in data if each.get("Key") == "sized/b"] == ["eA=="]
    assert ("Session", session) in [(kind, each.get("ID")) for kind, each in data]
    assert "serfHealth" in [each["Check"]["CheckID"] for _, each in data if "Check" in each]


def test_configuration_entries_by_filter_and_file(registry: RunCommand, tmp_path: Path) -> None:
    for name, protocol in (("later-a", "grpc"), ("later-b", "http2")):
        entry = {"Kind": "service-defaults", "Name": name, "Protocol": protocol}
        (tmp_path / name).write_text(json.dumps(entry))
        assert registry("config", "write", name).status == 0
    listing = ("config", "list", "-kind=service-defaults")
    assert registry(*listing, "-filter=Protocol == grpc") == (0, "later-a\n", "")
    assert 'Selector "No" is not valid' in registry(*listing, "-filter=No == 1").err
    assert registry("config", "delete", "-filename=later-a", "-name=x").status == 1
    delete = ("config", "delete", "-filename=later-a", "-cas")
    assert "Must specify both" in registry(*delete).err
    assert "not deleted" in registry(*delete, "-modify-index=1").err
    stored = json.loads(registry("config", "read", listing[2], "-name=later-a").out)
    assert registry(*delete, f"-modify-index={stored['ModifyIndex']}").status == 0
    assert registry("config", "delete", "-filename=later-b").status == 0
    assert registry(*listing, "-filter=later in Name").out == ""


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["kv", "get", "-partition=x", "a"], "Partitions are a Consul Enterprise feature"),
        (["members", "-partition=x"], "Partitions are a Consul Enterprise feature"),
        (["snapshot", "save", "-partition=x", "a"], "Partitions are a Consul Enterprise feature"),
        (["catalog", "nodes", "-peer=x"], "cluster peering is not part of this registry"),
        (["catalog", "services", "-peer=x"], "cluster peering is not part of this registry"),
    ],
)
def test_other_scopes_are_refused(registry: RunCommand, words: list[str], reason: str) -> None:
    done = registry(*words)
    assert (done.status, done.out) == (1, "")
    assert reason in done.err


def test_the_default_scope_is_accepted(
    registry: RunCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert registry("kv", "put", "-namespace=default", "-partition=default", "later/x").status == 0
    monkeypatch.setenv("CONSUL_PARTITION", "x")
    assert "Partitions are" in registry("kv", "put", "later/x").err


def test_debug_of_the_past_takes_what_exists(registry: RunCommand, tmp_path: Path) -> None:
    done = registry("debug", "-since=1h", "-output=d")
    assert (done.status, "-since" in done.err) == (0, True)
    with tarfile.open(tmp_path / "d.tar.gz") as archive:
        assert any(name.endswith("/metrics.json") for name in archive.getnames())
        members = archive.extractfile("d/members.json")
        assert members is not None
        assert [each["Name"] for each in json.load(members)] == ["cli-node", "cli-node.dc1"]
