"""Snapshots for Consul. A real one judges them in `tests/from_consul/test_written_snapshot.py`."""

import io
from typing import Any

import msgspec
import pytest

from registry.acl.permissions import Permissions
from registry.acl.rules import parse_rules, rules_error
from registry.features.acl.consul_rules import is_usual, rewritten
from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.features.from_consul.snapshot import tables
from registry.features.from_consul.snapshot.export import write_state
from registry.features.mesh.entries import read_entry, store_entry
from registry.features.queries.definitions import PreparedQuery, ServiceQuery
from registry.runtime.background import Unthrottled
from registry.state import kv, locks
from registry.state.acl.tables import POLICIES, save_token
from registry.state.backup.consul.exporter import Target, parse_version
from registry.state.backup.consul.stream import RecordStream
from registry.state.backup.dump import StateDump, write_dump
from registry.state.base import Transaction
from registry.state.cluster import TrustPrimary
from registry.state.machine import SCHEMA
from registry.state.schema import declared_in
from registry.state.tables import PlainRows, Table
from registry.storage.keys import STATE, encode_parts
from registry.values.acl import AclLink, AclRole, Policy, TemplatedPolicy, Token
from registry.values.catalog import Check, CheckSpec, Node, Service
from registry.values.consul_report import ConsulReport
from registry.values.session import Session
from support.agents.state import Replica
from support.from_consul.varied_state import LISTS, put, saved_for, varied_agent


@pytest.fixture
def tx() -> Transaction:
    return Transaction(Replica().machine.reader, 9, 0)


def written(tx: Transaction, record_type: int, index: int = 9) -> tuple[list[Any], ConsulReport]:
    file = io.BytesIO()
    dump = StateDump(index, 1, write_dump(tx), lambda: None)
    report = write_state(dump, file, Target((1, 8, 4)), Unthrottled())
    stream = RecordStream(io.BytesIO(file.getvalue()))
    assert stream.value() == {b"LastIndex": index}
    records = [(kind, stream.value()) for kind in iter(stream.next_type, None)]
    return [value for kind, value in records if kind == record_type], report


def test_each_table_is_in_one_group() -> None:
    prefixes = {table.prefix for table in declared_in(SCHEMA.modules, Table)}
    prefixes.update(*(rows.readers for rows in declared_in(SCHEMA.modules, PlainRows)))
    listed = [*tables.READ, *tables.LOST, *tables.HISTORY, *tables.BOOKKEEPING]
    differing = prefixes ^ {STATE + encode_parts(name) for name in listed}
    assert not differing, (
        "list each table in registry/features/from_consul/snapshot/tables.py: "
        "in LOST if it has users' data that Consul cannot store, in BOOKKEEPING if it is derived"
    )
    assert len(listed) == len(prefixes), "a table is in two groups"


def test_no_field_is_new() -> None:
    """Consul drops an unknown field silently. List it in `state/backup/consul/versions.py`."""
    counts: dict[type[msgspec.Struct], int] = {
        Node: 9,
        Service: 19,
        Check: 14,
        CheckSpec: 27,
        Session: 12,
        kv.KvEntry: 6,
        Token: 21,
        Policy: 8,
        AclRole: 10,
        AclAuthMethod: 10,
        BindingRule: 9,
        PreparedQuery: 9,
        ServiceQuery: 9,
    }
    assert {kind: len(kind.__struct_fields__) for kind in counts} == counts


async def test_a_round_trip_changes_no_answer() -> None:
    async with varied_agent() as agent:
        before = [(await agent.http.get(f"/v1/{path}")).json() for path in LISTS]
        content, report = await saved_for(agent, "version=1.8.4")
        assert report.skipped + report.warnings == []
        await put(agent, "kv/later", 1)
        assert (await agent.http.put("/v1/snapshot", content=content)).status_code == 200
        for path, expected in zip(LISTS, before, strict=True):
            assert (await agent.http.get(f"/v1/{path}")).json() == expected, path


async def test_the_report_depends_on_the_version() -> None:
    async with varied_agent() as agent:
        service = {"Service": "s", "SocketPath": "/s", "Meta": {"a.b": "c"}}
        failed = {"CheckID": "serfHealth", "Status": "critical"}
        node = {"Node": "n", "Address": "a", "Service": service, "Check": failed}
        await put(agent, "catalog/register", node)
        await put(agent, "weights", {"Service": "s", "Weight": 2})
        method = (await agent.http.get("/v1/acl/auth-method/jwt")).json()
        await put(agent, "acl/auth-method/jwt", method | {"MaxTokenTTL": "1h"})
        _, old = await saved_for(agent, "version=1.7.3")
        _, new = await saved_for(agent, "version=v1.23.0-dev&omit-serf-health")
        passing = (await agent.http.get("/v1/health/state/passing")).text.count('"serfHealth"')
    assert old.taken["checks"] - new.taken["checks"] == passing > 0
    assert {each.kind for each in old.skipped} == {"weights", "services", "auth methods"}
    assert [each.kind for each in new.skipped] == ["weights", "services"]
    assert {each.reason for each in old.skipped if each.kind == "services"} == {
        'written without the metadata "a.b", which Consul rejects',
        "written without the field SocketPath, which this Consul lacks",
    }
    assert [each.reason for each in new.warnings] == ["their legacy rules become a policy"]
    assert [each.reason for each in old.warnings] == [
        "their node identities become ordinary policies"
    ]


def test_what_is_left_out_is_named(tx: Transaction) -> None:
    kv.add_entry(tx, b"\xff", kv.KvEntry(1, 1, 0, 0, "", b"v"))
    locks.delay_lock(tx, b"delayed", 1 << 60)
    locks.delay_lock(tx, b"no longer", 1)
    tx.put(STATE + encode_parts("of-a-newer-leader", "row"), b"")
    keys, report = written(tx, 2)
    assert [each[b"Key"] for each in keys] == [b"\xff"]
    assert {each.kind: each.names for each in report.skipped + report.warnings} == {
        "lock delays": ["delayed"],
        "unknown rows": [],
        "keys": ["\ufffd"],
    }


@pytest.mark.parametrize("deletes", [False, True])
def test_the_locks_of_an_ended_session_are_released(tx: Transaction, deletes: bool) -> None:
    count = locks.RELEASED_MAX + 1
    for number in range(count):
        kv.add_entry(tx, b"%d" % number, kv.KvEntry(1, 1, 0, 1, "ended", b""))
    kv.release_keys(tx, "ended", deletes=deletes, delay_ms=0)
    assert locks.is_release_due(tx)
    assert [each[b"Session"] for each in written(tx, 2)[0]] == ([] if deletes else [b""] * count)


@pytest.mark.parametrize("kind", ["management", ""])
def test_a_type_or_text_without_effect_here_gets_none_there(tx: Transaction, kind: str) -> None:
    rules = 'key "" { policy = "write" }'
    save_token(tx, Token(accessor_id="a", secret_id="s", legacy_type=kind, rules=rules))
    (token,), _ = written(tx, 17)
    assert not any(map(token.get, (b"Type", b"Rules", b"Policies")))


DNS = (TemplatedPolicy(template_name="builtin/dns"),)


def test_each_datacenter_adds_the_same_policy(tx: Transaction) -> None:
    """Consul's replication deletes each policy whose id the primary lacks."""
    save_token(tx, Token(accessor_id="a", secret_id="s", templated_policies=DNS))
    (added,), (elsewhere,) = (written(tx, 19, index)[0] for index in (9, 10))
    assert added[b"ID"] == elsewhere[b"ID"]

    # It comes back with the next move from Consul, and may be edited then.
    policy_id, name, rules = (added[each].decode() for each in (b"ID", b"Name", b"Rules"))
    POLICIES.save(tx, Policy(id=policy_id, name=name, rules='acl = "write"'))
    policies = {each[b"ID"]: each[b"Rules"].decode() for each in written(tx, 19)[0]}
    (token,), _ = written(tx, 17)
    assert [policies.pop(each[b"ID"]) for each in token[b"Policies"]] == [rules]
    assert [*policies.values()] == ['acl = "write"']


def test_what_replication_would_delete_in_a_secondary_is_named(tx: Transaction) -> None:
    POLICIES.save(tx, Policy(id="p", name="p", rules='operator = "write" mesh = "deny"'))
    for name, local in ("global", False), ("local", True):
        links = (AclLink("p"),)
        save_token(tx, Token(accessor_id=name, secret_id=name, local=local, policies=links))
    save_token(tx, Token(accessor_id="dns", secret_id="s", local=True, templated_policies=DNS))
    store_entry(tx, read_entry({"Kind": "service-defaults", "Name": "web"}), None)
    assert "replication" not in str(written(tx, 17)[1])
    TrustPrimary(primary_origin="other").apply(tx)
    tokens, report = written(tx, 17)
    assert [each[b"AccessorID"] for each in tokens] == [b"dns", b"global"]
    assert [each.names for each in report.skipped] == [["dns"], ["local"]]
    named = [each.names for each in report.warnings if "replication" in each.reason]
    assert named == [["service-defaults/web"]]


@pytest.mark.parametrize(
    "text",
    [
        'key "a" { policy = "DENY" }',
        'service_prefix { policy = "read" intentions = "deny" }',
        '{"key": {"a": {"policy": "list", "secrets": "deny"}}, "acl": "read"}',
        r'node "\u0024{\n\\\"ü" { policy = "write" }',
    ],
)
def test_unusual_rules_are_rewritten_with_the_same_meaning(text: str) -> None:
    assert not is_usual(text)
    assert {*parse_rules(rewritten(text))} == {*Permissions(parse_rules(text)).rules}


def test_unreadable_rules_stay_unreadable() -> None:
    assert rules_error(rewritten('key "a" { policy = "newer" }'))


@pytest.mark.parametrize("text", ["", "1", "1.6.9", "latest", "1.8 ", "1000.1"])
def test_an_invalid_version(text: str) -> None:
    with pytest.raises(ValueError, match="or later"):
        parse_version(text)
