"""The conversion of Consul's records: what is taken, skipped and refused, and damaged files."""

import gzip
import struct
import tarfile
import tracemalloc
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

from registry.app.snapshot_records import consul_report, read_state
from registry.cli.commands.snapshot import verify
from registry.errors import Corrupt, StorageError
from registry.features.acl.state.login import find_rule
from registry.features.mesh.entries import ENTRIES
from registry.features.queries.state import ExecuteQuery
from registry.state import kv
from registry.state.acl.grants import grant_of, permissions_of
from registry.state.acl.tables import token_with_secret
from registry.state.backup.dump import read_dump
from registry.state.catalog.commands import Register
from registry.state.catalog.records import get_check, get_node, get_service
from registry.state.lock_commands import KvLock
from registry.state.sessions import SessionCreate, SessionDestroy, find_session
from registry.storage.keys import STATE, encode_parts
from registry.values.acl import ANONYMOUS_ACCESSOR, READ_ONLY_POLICY_ID, TemplateVariables
from registry.values.catalog import Check, CheckSpec, Locality, Service
from registry.values.consul_report import FINDINGS_MAX, ConsulReport
from registry.values.session import ServiceCheck
from support.agents.state import Replica
from support.from_consul.consul_archives import (
    LAST_INDEX,
    Record,
    indexes,
    key,
    node,
    pack,
    state_parts,
    write_records,
    write_state,
)

ID, OTHER_ID = (f"{digit * 8}-0000-0000-0000-000000000000" for digit in "ab")
SECRET = "the-secret"

Convert = Callable[[Iterable[Record]], tuple[Replica, ConsulReport]]


def report_of(path: Path) -> ConsulReport:
    with path.open("rb") as archive:
        return consul_report(archive)


@pytest.fixture
def convert(tmp_path: Path) -> Convert:
    def converted(records: Iterable[Record]) -> tuple[Replica, ConsulReport]:
        replica = Replica()
        path = write_records(tmp_path / "a.snap", records)
        with path.open("rb") as archive, (tmp_path / "state").open("w+b") as state:
            report = read_state(archive, state)
            assert report is not None
            assert replica.restore(state.read()) is None
        return replica, report

    return converted


def token(**more: Any) -> Record:
    return 17, {"AccessorID": ID, "SecretID": SECRET, **more}


def policy(rules: str, **more: Any) -> Record:
    return 19, {"ID": ID, "Name": "p", "Rules": rules, **more}


OIDC = {
    "OIDCDiscoveryURL": "https://a",
    "OIDCClientID": "b",
    "OIDCClientSecret": "c",
    "AllowedRedirectURIs": ["https://d/"],
}


def method(**more: Any) -> Record:
    config = {"JWKSURL": "https://a/", "ClaimMappings": {"sub": "name"}, "ClockSkewLeeway": 1e9}
    return 27, {"Name": "m", "Type": "jwt", "Config": config, **more}


def rule(**more: Any) -> Record:
    return 25, {"ID": ID, "AuthMethod": "m", "BindType": "role", "BindName": "r", **more}


def query(service: dict[str, Any], **more: Any) -> Record:
    return 7, {"ID": ID, "Name": "q", "Service": {"Service": "web", **service}, **more}


def entry(kind: str, **more: Any) -> Record:
    return 22, pack(kind) + pack({"Entry": {"Kind": kind, "Name": "web", **more}})


def test_the_rows_are_those_that_commands_write(convert: Convert) -> None:
    built = Replica()
    proxy = {"DestinationServiceName": "db"}
    service = Service(id="P1", name="P", kind="connect-proxy", port=1, tags=("a",), proxy=proxy)
    spec = CheckSpec(tcp="a:1", interval_ns=5, h2ping="h")
    checks = (
        Check(check_id="Own", status="passing"),
        Check(check_id="Of", status="warning", service_id="P1", type="tcp", definition=spec),
    )
    where = {"id": ID, "address": "10.0.0.1", "datacenter": "dc1", "locality": Locality("r", "z")}
    built.apply(Register(node="N", **where, service=service, checks=checks))
    ends_with = {"node_checks": ("Own",), "service_checks": (ServiceCheck("Of"),)}
    session = built.apply(SessionCreate(node="N", lock_delay_ns=9, **ends_with)).id
    built.apply(KvLock(key=b"\xff\x00", value=b"\xfe", flags=2**64 - 1, session=session))

    their_service = {"ID": "P1", "Service": "P", "Kind": "connect-proxy", "Port": 1, "Tags": ["a"]}
    their_service |= {"Proxy": {**proxy, "Mode": "", "MeshGateway": {"Mode": ""}}, "Connect": {}}
    their_check = {"CheckID": "Of", "Status": "warning", "ServiceID": "P1", "Type": "tcp"}
    their_check |= {"Definition": {"TCP": "a:1", "Interval": 5, "H2PING": "h"}, "Interval": "5ns"}
    their_session = {"ID": session, "Node": "N", "LockDelay": 9, "NodeChecks": ["Own"]}
    restored, _ = convert(
        [
            node("N", 1, ID=ID, Locality={"Region": "r", "Zone": "z"}, Partition="default"),
            node("N", Service=their_service | indexes(1)),
            node("N", Check=their_check | indexes(1)),
            node("N", Check={"CheckID": "Own", "Status": "passing", **indexes(1)}),
            (3, {**their_session, "ServiceChecks": [{"ID": "Of"}], **indexes(2)}),
            key(b"\xff\x00", b"\xfe", 3, Flags=2**64 - 1, LockIndex=1, Session=session),
        ]
    )

    def rows(replica: Replica) -> dict[bytes, bytes]:
        """No answer has a lower index than the restore, so only the names of indexes count."""
        index = STATE + encode_parts("index")
        ignored = (STATE + b"applied", STATE + b"restore", index + b"#", index + b"consul-snapshot")
        # A snapshot of Consul does not say when its records were written, or what they were before.
        past = (b"times", b"timeline", b"versions", b"availability", b"catalog.check-history")
        ignored += tuple(STATE + each for each in past)
        pairs = (pair for pair in read_dump([replica.dump()]) if not pair[0].startswith(ignored))
        return {name: b"" if name.startswith(index) else value for name, value in pairs}

    assert rows(restored) == rows(built)


def test_odd_records_of_the_core_are_taken(convert: Convert) -> None:
    replica, report = convert(
        [
            (0, {"Node": "old", "Address": "a", "ID": ID}),
            node("old", Check={"CheckID": "c", "Output": b"cut \xc3", "ExposedPort": 1}),
            node("old", Check={"CheckID": "lost", "ServiceID": "none"}),
            node("old", Service={"ID": "s", "Service": "s", "Meta": {"consul-a": "1"}}),
            node("twin", ID=ID),
            node("old", PeerName="other", Service={"ID": "theirs", "Service": "s"}),
            (3, {"ID": ID, "Node": "gone", "Checks": ["serfHealth"], "TTL": "10s"}),
            key("lock", Session=ID),
            key("k" * 20_000, None),
            key("large", bytes(2 << 20)),
            (9, None),
            (13, {"SigningKey": SECRET}),
            (29, {"ChunkMap": {1: None}}),
            (99, [1]),
            entry("service-intentions"),
            entry("proxy-defaults", Name="global", Config={"protocol": "http"}, Protocol="http"),
            entry("service-defaults", Protocol="http", RateLimits={"Rate": 1}, Hash=2**63),
        ]
    )
    reader = replica.machine.reader
    assert get_node(reader, "old").create_index == LAST_INDEX
    assert (get_node(reader, "old").id, get_node(reader, "twin").id) == (ID, "")
    assert get_check(reader, "old", "c").output == "cut \ufffd"
    assert get_service(reader, "old", "s").meta == {"consul-a": "1"}
    assert get_service(reader, "old", "theirs") is None
    assert ENTRIES.get(reader, "service-defaults", "web").settings["Protocol"] == "http"
    assert len(kv.get_entry(reader, b"large").value) == 2 << 20
    assert find_session(reader, ID).ttl_ns == 10**10
    replica.apply(SessionDestroy(id=ID))
    assert kv.get_entry(reader, b"lock").session == ""
    assert report.refused == []
    assert [(each.kind, each.reason.partition(";")[0]) for each in report.warnings] == [
        ("checks", "taken without the field ExposedPort"),
        ("nodes", "taken without the id, which another node has"),
        ("keys", "cannot be written again: Too large: key"),
        ("keys", "the value has over 512 KiB"),
        ("configuration entries", "taken without the field RateLimits"),
    ]
    assert list(map(str, report.skipped)) == [
        'checks ("old/lost"): Missing service registration',
        "nodes, services and checks of peers: no peering",
        "records of the mesh's CA: no service mesh",
        "records of type 99: this version does not know the type",
        'configuration entries: no service mesh for the kind "service-intentions"',
    ]


LINK = {"Policies": [{"ID": ID, "Name": "p"}]}
WRITES_A = 'key "a" { policy = "write" }'
TEMPLATED = {"TemplateID": ID, "TemplateName": "builtin/node", "TemplateVariables": {"Name": "ab"}}
MANAGEMENT = policy("", ID="00000000-0000-0000-0000-000000000001")


@pytest.mark.parametrize(
    ("records", "resource", "is_allowed"),
    [
        pytest.param([token(Rules=WRITES_A)], "key", True, id="legacy rules are prefixes"),
        pytest.param([(4, {"ID": SECRET, "Type": "client", "Rules": WRITES_A})], "key", True),
        pytest.param([(4, {"ID": SECRET, "Type": "management"}), MANAGEMENT], "key", True),
        pytest.param([token(Type="management", **LINK), MANAGEMENT], "key", False, id="links win"),
        pytest.param([token(**LINK), policy(WRITES_A, Syntax=1)], "key", True, id="old syntax"),
        pytest.param([token(**LINK), policy(WRITES_A)], "key", False, id="new syntax"),
        pytest.param(
            [token(**LINK), policy(WRITES_A, Syntax=1, ID=OTHER_ID)], "key", False, id="dead link"
        ),
        pytest.param(
            [token(**LINK), policy(WRITES_A, Syntax=1, Datacenters=["dc2"])], "key", False
        ),
        pytest.param([token(TemplatedPolicies=[TEMPLATED])], "node", True, id="template"),
        pytest.param(
            [token(TemplatedPolicies=[{**TEMPLATED, "Datacenters": ["dc2"]}])], "node", False
        ),
        pytest.param(
            [
                token(Roles=[{"ID": ID}]),
                (23, {"ID": ID, "Name": "r", "TemplatedPolicies": [TEMPLATED]}),
            ],
            "node",
            True,
            id="template of a role",
        ),
    ],
)
def test_rights_stay_the_same(
    convert: Convert, records: list[Record], resource: str, is_allowed: bool
) -> None:
    replica, report = convert(records)
    assert report.refused == []
    permissions = permissions_of(grant_of(replica.machine.reader, SECRET), "deny", "dc1")
    assert permissions.allows(resource, "ab", "write") is is_allowed


def test_details_of_access_control(convert: Convert) -> None:
    year_2030_at_minus_4 = struct.pack(">BqIh", 1, 64_029_052_800, 0, -240)
    variables = {"BindType": "templated-policy", "BindName": "builtin/service"}
    replica, report = convert(
        [
            (4, {"ID": "anonymous", "Type": "client"}),
            token(ExpirationTime=year_2030_at_minus_4, Namespace="default"),
            policy('namespace_prefix "" {}', ID=READ_ONLY_POLICY_ID, Namespace="default"),
            rule(**variables, BindVars={"Name": "${value.name}"}),
            method(),
        ]
    )
    reader = replica.machine.reader
    assert report.refused == []
    assert token_with_secret(reader, "anonymous").accessor_id == ANONYMOUS_ACCESSOR
    found = token_with_secret(reader, SECRET)
    assert (found.expires_ms, found.expires_zone_s) == (1_893_456_000_000, -4 * 3600)
    assert find_rule(reader, ID).bind_vars == TemplateVariables("${value.name}")


@pytest.mark.parametrize(
    ("records", "text"),
    [
        ([token(Boundary="x")], f'tokens ("{ID}"): the field Boundary is not supported'),
        ([token(NodeIdentities=[{"NodeName": "n", "Datacenter": "d", "Only": 1}])], "field Only"),
        ([token(TemplatedPolicies=[{"TemplateName": "builtin/new"}])], '"builtin/new"'),
        ([token(Rules="key {")], "Failed to parse ACL rules"),
        ([token(Rules=WRITES_A, **LINK)], "both legacy rules and policies"),
        ([token(Type="root")], 'the type "root"'),
        ([token(SecretID="")], "no secret"),
        ([token(Policies=[{"Name": "p"}])], "has no id"),
        ([token(), token(AccessorID=OTHER_ID)], "same id, name or secret"),
        ([policy('key "a" { policy = "all" }')], 'policies ("p"): Invalid key policy'),
        ([policy('namespace "default" {}', Namespace="default")], "rules for namespaces"),
        ([policy(""), policy("", ID=OTHER_ID, Name="P")], "already exists"),
        ([method(Type="aws-iam")], 'auth methods ("m"): the type "aws-iam"'),
        ([method(Type="oidc", Config=OIDC)], 'the type "oidc" needs a MaxTokenTTL'),
        ([method(Config={"JWKSURL": "ftp://a"})], "must be an http"),
        ([method(NamespaceRules=[{"BindNamespace": "a"}])], "field NamespaceRules"),
        ([rule()], 'the auth method "m" is missing'),
        ([rule(Selector="nonsense ="), method()], "Selector is invalid"),
        ([rule(BindType="group"), method()], 'unknown BindType "group"'),
        ([query({"Peer": "other"})], 'prepared queries ("q"): the field Peer'),
        ([query({}, Name="", Session=OTHER_ID)], '("aaaaaaaa…"): invalid session'),
        ([key("a", Namespace="team")], 'keys ("a"): the namespace or partition is "team"'),
        ([node("n"), node("n", Partition="p")], 'partition is "p"'),
        ([token(EnterpriseMeta={"Namespace": "team"})], 'partition is "team"'),
        ([(65, f"\n\adefault\x1a${ID}")], "namespaces: default policies or roles"),
        ([node("n"), node("N")], 'nodes ("N"): another one has the same name'),
    ],
)
def test_what_cannot_be_taken_is_refused_by_name(
    tmp_path: Path, records: list[Record], text: str
) -> None:
    refusal = report_of(write_records(tmp_path / "a", records)).refusal()
    assert text in refusal
    assert SECRET not in refusal
    assert "\n" not in refusal


@pytest.mark.parametrize(
    ("regexp", "tag"),
    [("(a*)" * 1000, ""), ("a{0,1000}" * 3, ""), ("", "${name.full}" * 8000)],
    ids=["groups", "repetitions", "variables"],
)
def test_a_template_above_a_limit_is_imported_and_fails_when_used(
    convert: Convert, regexp: str, tag: str
) -> None:
    template = {"Type": "name_prefix_match", "Regexp": regexp}
    replica, report = convert([query({"Tags": [tag]}, Template=template)])
    assert report.taken["prepared queries"] == 1
    assert "fails when used: Too large" in str(report.warnings)
    assert replica.ask(ExecuteQuery(name="qa")).kind == "too-large"


def test_a_report_is_bounded(tmp_path: Path) -> None:
    records = [token(Type=f"type-{number}") for number in range(3 * FINDINGS_MAX)]
    refused = report_of(write_records(tmp_path / "a", records)).refused
    assert (len(refused), sum(each.count for each in refused)) == (FINDINGS_MAX + 1, len(records))


def deep(levels: int) -> Any:
    return [deep(levels - 1)] if levels else 1


@pytest.mark.parametrize(
    ("tail", "text"),
    [
        pytest.param(b"\x02", "ends in the middle", id="no value"),
        pytest.param(b"\x0d\xda\xff\xff", "ends in the middle", id="cut while skipped"),
        pytest.param(b"\x02\xc1", "not valid MessagePack", id="invalid byte"),
        pytest.param(b"\x02" + b"\x91" * 5000, "nested too deeply", id="nesting"),
        pytest.param(b"\x02\xdd\x7f\xff\xff\xff", "too long a list", id="claimed length"),
        pytest.param(b"\x02" + pack([[[]] * 8000] * 20), "more than 131072 values", id="values"),
        pytest.param(b"\x02" + pack({1: 2}), "not valid MessagePack", id="number as a name"),
        *(
            pytest.param(bytes([kind]) + pack(value), text, id=text)
            for (kind, value), text in [
                ((2, []), "a key is not an object"),
                (key("a", Flags=-1), "wrong type"),
                (key("a", index=1 << 60), "index is too high"),
                (token(Local="no"), "local has the wrong type"),
                (token(Policies={"ID": ID}), "policies has the wrong type"),
                (token(ExpirationTime=b"soon"), "ExpirationTime is not a time"),
                (method(Config={"a": deep(200)}), "a value is nested too deeply"),
                (method(Config={"a": float("nan")}), "not JSON data"),
                ((22, {}), "not bytes"),
            ]
        ),
    ],
)
def test_damaged_records(tmp_path: Path, tail: bytes, text: str) -> None:
    with pytest.raises(Corrupt, match=rf"^record 2 of state\.bin \(type \d+\): .*{text}"):
        report_of(write_state(tmp_path / "a", [*state_parts([key("a")]), tail]))


@pytest.mark.parametrize("read", [report_of, verify])
def test_the_end_of_the_file_is_verified(tmp_path: Path, read: Callable[[Path], object]) -> None:
    path = write_records(tmp_path / "a", [key("a")])
    whole = path.read_bytes()
    for damaged in (whole[:-4], whole[:-8] + bytes(8), whole + gzip.compress(bytes(2 << 20))):
        path.write_bytes(damaged)
        with pytest.raises(Corrupt, match="failed to decompress"):
            read(path)


def test_bombs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    header = tarfile.TarInfo("a")
    header.type, header.size = tarfile.XHDTYPE, 1 << 32
    (tmp_path / "a").write_bytes(gzip.compress(header.tobuf()))
    with pytest.raises(Corrupt, match="a header is too large"):
        report_of(tmp_path / "a")
    monkeypatch.setattr("registry.state.backup.consul.stream.RECORD_BYTES_MAX", 1 << 17)
    with pytest.raises(Corrupt, match="more than 131072 bytes"):
        report_of(write_records(tmp_path / "a", [(2, [bytes(1000)] * 1000)]))
    monkeypatch.setattr("registry.features.from_consul.snapshot.dump.STATE_BYTES_MAX", 1 << 17)
    with pytest.raises(StorageError, match="needs room"):
        report_of(write_records(tmp_path / "a", [key(name, bytes(99_999)) for name in "abcd"]))


def test_memory_does_not_grow_with_the_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`make campaign NAME=consul-snapshot` measures a whole server with 1,000,000 keys."""
    monkeypatch.setattr("registry.agent.snapshot_file._SPOOL_BYTES_MAX", 1)
    report_of(write_records(tmp_path / "a", []))  # loads the modules
    path = write_records(tmp_path / "a", (key(str(at), bytes(20_000)) for at in range(500)))
    tracemalloc.start()
    try:
        assert report_of(path).taken == {"keys": 500}
        assert tracemalloc.get_traced_memory()[1] < 4 << 20  # of 10 MB
    finally:
        tracemalloc.stop()
