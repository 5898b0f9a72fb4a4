"""The methods for keys, sessions and the catalog, and what all methods share.

`tests/from_consul/test_client_agent.py` has a real client agent. Here are the calls that it cannot
make: those of later versions, and invalid ones.
"""

import asyncio
import json
from typing import Any

import pytest
from registry_consul_move.bridge import codec
from registry_consul_move.bridge.methods import CallError
from registry_consul_move.bridge.methods.call import Call, validated
from registry_consul_move.bridge.methods.rows import rows_of

from registry.errors import LeaderRateLimited, NoLeader, Overloaded, RateLimited, TokenNotFound
from registry.http.api import HttpError
from registry.http.responses.errors import to_response
from registry.plugin_api import RelayedResponse
from support.from_consul.bridge_calls import Bridge, bridged, caller

ALL_BYTES = bytes(range(256))
ODD_KEYS = ("a?b=c", "50%", "%2F", "a//b", "a/../b", "/lead", "ü/日本", "a b#c", "a\nb", "\udcff")


async def test_keys_and_values_pass_unchanged() -> None:
    async with bridged() as bridge:
        for key in ODD_KEYS:
            assert (await bridge.call("KVS.Get", Key=key))["Entries"] is None
            entry = {"Key": key, "Value": ALL_BYTES, "Flags": 2**64 - 1}
            assert await bridge.call("KVS.Apply", Op="set", DirEnt=entry) is True
            reply = await bridge.call("KVS.Get", Key=key)
            (found,) = reply["Entries"]
            assert found | {"Value": codec.as_bytes(found["Value"])} == found | entry
            assert (reply["Index"], reply["KnownLeader"]) == (found["ModifyIndex"], True)
        listed = await bridge.call("KVS.List", Key="")
        assert {entry["Key"] for entry in listed["Entries"]} == set(ODD_KEYS)
        names = await bridge.call("KVS.ListKeys", Prefix="a/", Seperator="/")
        assert names["Keys"] == ["a/../", "a//"]

        waiting = bridge.call("KVS.Get", Key="50%", MinQueryIndex=listed["Index"])
        removing = bridge.call("KVS.Apply", Op="delete-tree", DirEnt={"Key": ""})
        reply, _ = await asyncio.gather(waiting, removing)
        assert (reply["Entries"], reply["Index"] > listed["Index"]) == (None, True)


async def test_a_long_list_is_whole() -> None:
    keys = [f"long/{number:04}" for number in range(1280)]
    async with bridged() as bridge:
        for at in range(0, len(keys), 128):
            entries = ({"Key": key, "Value": ALL_BYTES} for key in keys[at : at + 128])
            operations = [{"KV": {"Verb": "set", "DirEnt": entry}} for entry in entries]
            assert not (await bridge.call("Txn.Apply", Ops=operations))["Errors"]
        listed = (await bridge.call("KVS.List", Key="long/"))["Entries"]
        tree = [{"KV": {"Verb": "get-tree", "DirEnt": {"Key": "long/"}}}]
        results = (await bridge.call("Txn.Read", Ops=tree))["Results"]
    assert [entry["Key"] for entry in listed] == keys
    assert [result["KV"] for result in results] == listed


async def test_watchers_share_the_conversion_of_a_list() -> None:
    converted = []

    def change(row: int) -> int:
        converted.append(row)
        return row

    def body() -> RelayedResponse:  # long enough for a pause on any machine
        return RelayedResponse(200, {}, [json.dumps(list(range(50_000))).encode()])

    async with asyncio.TaskGroup() as tasks:
        watchers = [tasks.create_task(rows_of(body(), change)) for _ in range(3)]
        other = tasks.create_task(rows_of(RelayedResponse(200, {}, [b"[-1]"]), change))
    assert [each.result().count for each in (*watchers, other)] == [50_000] * 3 + [1]
    assert len(converted) == 50_001


async def register_as_1_19(bridge: Bridge, node: str, status: str, **service: Any) -> None:
    """Register as an agent of 1.19 does, with the fields that 1.7 lacks."""
    proxy = {"Mode": "", "EnvoyExtensions": None, "AccessLogs": {"Enabled": False, "Path": ""}}
    service |= {"ID": "web", "Service": "web", "PeerName": "", "Locality": None, "Proxy": proxy}
    check = {"CheckID": "up", "ServiceID": "web", "Status": status, "Interval": "10s"}
    check |= {"Timeout": "0s", "ExposedPort": 0, "Definition": {"Interval": 10**9, "UDP": "a:1"}}
    await bridge.call(
        "Catalog.Register", Node=node, Address="10.0.0.1", Service=service, Check=check, PeerName=""
    )


async def test_calls_of_later_versions() -> None:
    async with bridged() as bridge:
        await register_as_1_19(
            bridge, "a", "passing", Tags=None, Meta={"Value": "", "Timeout": "soon"}
        )
        await register_as_1_19(bridge, "b", "warning", Tags=[])
        await register_as_1_19(bridge, "c", "critical", Address="10.0.0.9")
        for wanted, nodes in enumerate(("abc", "ab", "a")):
            reply = await bridge.call(
                "Health.ServiceNodes", ServiceName="web", HealthFilterType=wanted
            )
            assert [each["Node"]["Node"] for each in reply["Nodes"]] == list(nodes)
        (instance,) = reply["Nodes"]
        assert instance["Service"]["Meta"] == {"Value": "", "Timeout": "soon"}
        assert instance["Checks"][0]["Definition"] == {"Interval": 10**9, "UDP": "a:1"}

        for node, tags in (("a", None), ("b", [])):  # anti-entropy tells them apart
            services = await bridge.call("Catalog.NodeServiceList", Node=node, Namespace="*")
            checks = await bridge.call("Health.NodeChecks", Node=node)
            assert services["NodeServices"]["Services"][0]["Tags"] == tags
            assert checks["HealthChecks"][0]["ServiceTags"] == tags

        reply = await bridge.call("Catalog.ServiceNodes", ServiceAddress="10.0.0.9")
        assert [each["Node"] for each in reply["ServiceNodes"]] == ["c"]

        refused: dict[str, tuple[str, dict[str, Any]]] = {
            "rpc: can't find method Status.RaftStats": ("Status.RaftStats", {}),
            "cluster peering is not part": ("Catalog.ListNodes", {"PeerName": "other"}),
            "Namespaces are a": (
                "KVS.Apply",
                {"Op": "set", "DirEnt": {"Key": "a", "Namespace": "n"}},
            ),
            'unknown field "Novelty"': ("Catalog.Register", {"Node": "a", "Novelty": True}),
            "No path to datacenter": ("KVS.Get", {"Key": "a", "Datacenter": "dc9"}),
            "Missing key name": ("KVS.Apply", {"Op": "delete", "DirEnt": {"Key": ""}}),
            "Invalid KVS operation": ("KVS.Apply", {"Op": "get"}),
            "invalid argument Key": ("KVS.Get", {"Key": 7}),
            "invalid arguments": ("Txn.Apply", {"Ops": [{"KV": {"DirEnt": {"Value": 7}}}]}),
            "Failed to parse body": ("Txn.Apply", {"Ops": [{"KV": 7}]}),
            "content of a call": ("Txn.Apply", {"Ops": [[0] * 1000] * 100}),
        }
        for text, (method, arguments) in refused.items():
            with pytest.raises(CallError, match=text):
                await bridge.call(method, **arguments)


async def test_a_session_has_exactly_the_given_checks() -> None:
    checks = [{"CheckID": name, "Status": "passing"} for name in ("serfHealth", "disk")]
    async with bridged() as bridge:
        await bridge.call("Catalog.Register", Node="a", Address="10.0.0.1", Checks=checks)
        for older, newer in (
            ([], []),
            ([], ["disk"]),
            (["serfHealth"], []),
            (["disk"], []),
            (["serfHealth"], ["disk"]),
            (["disk"], ["serfHealth"]),
        ):
            given = {"Node": "a", "LockDelay": 0, "Checks": older, "NodeChecks": newer}
            session_id = await bridge.call("Session.Apply", Op="create", Session=given)
            (found,) = (await bridge.call("Session.Get", Session=session_id))["Sessions"]
            assert found.get("Checks", []) + found["NodeChecks"] == older + newer
            assert found["LockDelay"] == 0


@pytest.mark.parametrize(
    ("arguments", "query"),
    [
        ({"AllowStale": False, "MaxStaleDuration": 5}, {"leader": ""}),
        ({"AllowStale": True}, {"stale": ""}),
        ({"AllowStale": True, "MaxStaleDuration": 5}, {"max_stale": "5ns"}),
        ({"AllowStale": True, "RequireConsistent": True}, {"consistent": ""}),
        ({"MinQueryIndex": 7, "MaxQueryTime": 9}, {"leader": "", "index": "7", "wait": "9ns"}),
        (
            {"Filter": "A == 1", "NodeMetaFilters": {"rack": "a:1"}, "UseCache": True},
            {"leader": "", "filter": "A == 1", "node-meta": "rack:a:1"},
        ),
        (
            {"Datacenter": "dc1", "Source": {"Datacenter": "dc1", "Node": "a"}},
            {"leader": "", "dc": "dc1", "near": "a"},
        ),
        (
            {"Datacenter": "dc2", "Source": {"Datacenter": "dc1", "Node": "a"}},
            {"leader": "", "dc": "dc2"},
        ),
    ],
)
def test_options_of_queries(arguments: dict[str, Any], query: dict[str, str]) -> None:
    context: Any = None
    request = Call(context, caller(), arguments | {"Token": "t"}).request("GET", "/")
    assert (dict(request.query), request.token, request.client) == (query, "t", "192.0.2.7")


@pytest.mark.parametrize(
    ("error", "marks"),
    [
        (TokenNotFound(), ["ACL not found"]),
        (HttpError(403, "a plugin says no"), ["Permission denied"]),
        (NoLeader("an election"), ["No cluster leader"]),
        (Overloaded("too many calls"), ["RPC rate limit exceeded"]),
        (RateLimited(), ["RPC rate limit exceeded", "or against a different server"]),
        (LeaderRateLimited(), ["can only be performed by the leader, try again later"]),
    ],
)
def test_errors_have_the_texts_by_which_clients_decide(error: Exception, marks: list[str]) -> None:
    response = to_response(error)
    with pytest.raises(CallError) as raised:
        validated(RelayedResponse(response.status, {}, [response.body]))
    assert all(mark in str(raised.value) for mark in marks)
    assert ("Permission denied" in str(raised.value)) == ("Permission denied" in marks)


def test_text_and_bytes_are_raw() -> None:
    assert codec.encode(["a" * 40, b"\xff"]) == b"\x92\xda\x00\x28" + b"a" * 40 + b"\xa1\xff"


@pytest.mark.parametrize(
    ("data", "error"),
    [
        pytest.param(b"\xdc\xff\xff" * 500, "cut off", id="lists that declare 256 MiB"),
        pytest.param(b"\x91\xc7\x00\x01", "extension type", id="empty extension"),
        pytest.param(b"\x91\xd6\xff\x00\x00\x00\x01", "max_ext_len", id="timestamp"),
    ],
)
def test_values_that_are_costly_to_decode_are_refused(data: bytes, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        codec.decode(data)


def test_times() -> None:
    raw = bytes.fromhex("010000000e7791f70000000005ffff")  # 5 ns after the start of Unix time
    assert codec.encode_time("1970-01-01T01:00:00.000000005+01:00") == raw
    assert codec.decode_time(raw) == "1970-01-01T00:00:00.000000005Z"
    assert codec.to_json({"CreateTime": codec.encode_time("0001-01-01T00:00:00Z")}) == {}
