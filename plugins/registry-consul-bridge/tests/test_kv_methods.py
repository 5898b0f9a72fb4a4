"""`KVS`, and with it what all methods share: options, facts about results, errors."""

from __future__ import annotations

import pytest
from registry_consul_bridge import codec
from registry_consul_bridge.methods import CallError

from support.bridge_calls import bridged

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
        assert (await bridge.call("KVS.ListKeys", Prefix="a/", Seperator="/"))["Keys"] == [
            "a/../",
            "a//",
        ]
        with pytest.raises(CallError, match="Missing key name"):
            await bridge.call("KVS.Apply", Op="delete", DirEnt={"Key": ""})
