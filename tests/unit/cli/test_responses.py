"""How the commands decode responses: those of other versions, and those of the wrong shape."""

import json
import re
import subprocess
import sys
from typing import Any

import pytest

from registry.api_objects.agent import ReloadObject
from registry.api_objects.diagnostics import AbsentNode
from registry.api_objects.timeline import TimelineObject
from registry.cli.responses import decode
from registry.errors import RemoteProtocolError
from registry.testing.command_line import RunCommand, Stub

ENTRY = {"ID": "a", "Index": 1, "Time": "2025-01-31T10:00:00Z", "Kind": "key", "Action": "set"}

#: Command line -> the request whose response it decodes.
REQUESTS = {
    "acl explain": "POST /v1/acl/explain",
    "drain web": "PUT /v1/drains",
    "kv history a": "GET /v1/history/a",
    "kv purge a": "DELETE /v1/history/a",
    "kv rollback a 1": "PUT /v1/history-rollback/a",
    "operator compare": "PUT /v1/operator/compare",
    "operator migrate -to=raft": "GET /v1/operator/log",
    "operator ok-to-stop a": "GET /v1/operator/ok-to-stop",
    "plugins list": "GET /v1/agent/plugins",
    "release diff 1": "GET /v1/release/diff/1",
    "release list": "GET /v1/release/list",
    "release remove a": "PUT /v1/release/apply",
    "release set web a=1": "PUT /v1/release/plan",
    "release show 1": "GET /v1/release/info/1",
    "release status web": "GET /v1/release/status/web",
    "release wait 1": "GET /v1/release/state/1",
    "reload": "PUT /v1/agent/reload",
    "rotate secrets -reencrypt": "GET /v1/operator/secrets-keys",
    "timeline": "GET /v1/timeline",
    "undrain web": "DELETE /v1/drains",
    "watches": "GET /v1/agent/watches",
    "weight": "GET /v1/weights",
    "why web": "GET /v1/internal/dns/explain",
}


@pytest.mark.parametrize("line", REQUESTS)
def test_a_response_of_the_wrong_shape_is_one_line(cli: RunCommand, stub: Stub, line: str) -> None:
    stub.answer("GET /v1/status/leader", "s1:8300")
    for body in ({"Other": 1}, [{"Other": 1}], 7):
        stub.answer(REQUESTS[line], body)
        done = cli(*line.split())
        assert done.status == 1
        assert re.fullmatch(r"Error.*: the answer has an unexpected shape \(\$.*\n", done.err)


@pytest.mark.parametrize(
    ("data", "kind", "reason"),
    [
        ({"Entries": []}, TimelineObject, "$.More is missing"),
        (
            {"Entries": [ENTRY | {"Index": True}]},
            TimelineObject,
            "$.Entries[0].Index is not an integer",
        ),
        ({"Items": [{"Kind": None}]}, ReloadObject, "$.Items[0].Kind is not a string"),
        ({"a\nb": "1"}, dict[str, float], r"$['a\nb'] is not a number"),
    ],
    ids=["missing", "struct", "typed-dict", "dict"],
)
def test_the_error_names_the_field(data: object, kind: type[Any], reason: str) -> None:
    with pytest.raises(RemoteProtocolError, match=re.escape(reason)):
        decode(data, kind)


def test_new_fields_and_words_of_a_newer_agent_are_accepted() -> None:
    absent = {"Node": "a", "Reason": "asleep", "SecondsLeft": 3, "New": 1}
    assert [each.reason for each in decode([absent], list[AbsentNode])] == ["asleep"]
    report = {"Items": [{"Kind": "zone", "New": 1}]}
    assert decode(report, ReloadObject) == report


def test_json_output_has_the_fields_of_a_newer_agent(cli: RunCommand, stub: Stub) -> None:
    entries = [ENTRY | {"New": 1}]
    stub.answer("GET /v1/status/leader", "s1:8300")
    stub.answer("GET /v1/timeline", {"Entries": entries, "More": False})
    assert json.loads(cli("timeline", "-format=json").out)["Entries"] == entries


def test_a_typed_dict_is_decoded_without_the_import_of_msgspec() -> None:
    program = """
import sys
from registry.cli.acl import explain
from registry.cli.commands import cluster, operator, watch
watch.decode([{"Runs": 1, "LastRun": None}], list[watch.WatchObject])
sys.exit("msgspec" in sys.modules)
"""
    subprocess.run([sys.executable, "-c", program], check=True)
