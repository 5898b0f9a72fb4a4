"""`status`, `health`, `why` and `timeline`, against an agent with access control."""

import json
import re
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from typing import Any
from unittest.mock import Mock

import dns.message
import dns.query
import pytest

from registry.api_objects.diagnostics import AbsentNode
from registry.api_objects.timeline import TimelineEntryObject
from registry.cli.on_call import absences, screen, timeline
from registry.cli.on_call.servers import read_servers
from registry.cli.responses import decode
from registry.client import ApiError, Client, Settings
from registry.errors import ServerTooOld
from registry.testing.agent_thread import agent_thread
from registry.testing.command_line import RunCommand, Stub, StubAnswer, StubRequest
from registry.testing.ports import free_ports
from registry.testing.process import PORT_NAMES, wait_until

DNS_RULES = """
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service "secret" { policy = "deny" }
node "hidden" { policy = "deny" }
"""
HOSTILE = "\x1b]0;title\x07\x1b[31m\x9b2J\u202e\r\nLeader: forged"

#: Service, node, and the statuses of its checks.
INSTANCES = [
    ("api", "n1", "passing"),
    ("api", "n2", "passing"),
    ("api", "n3", "critical"),
    ("batch", "planned", "critical"),
    ("mail", "planned", "critical"),
    ("mail", "n2", "passing"),
    ("cache", "n1", "warning"),
    ("payments", "n1", "critical"),
    ("payments", "dead", "passing"),
    ("web", "n1", "passing"),
    ("web", "n2", "warning"),
    ("web", "n3", "critical"),
    ("web", "dead", "passing"),
    ("web", "planned", "passing"),
    ("web", "hidden", "passing"),
    ("secret", "n1", "passing"),
    ("my.app", "n1", "passing"),
    ("x" * 64, "n1", "passing"),
]
NODES = ["n1", "n2", "n3", "dead", "planned", "hidden"]


def register(client: Client, node: str, **parts: Any) -> None:
    body = {"Node": node, "Address": f"10.0.0.{NODES.index(node)}", **parts}
    client.put("/v1/catalog/register", json_body=body)


def set_check(client: Client, service: str, node: str, status: str, output: str = "") -> None:
    check = {"CheckID": service, "Name": "probe", "ServiceID": service, "Status": status}
    register(client, node, Check=check | {"Output": output})


def add_token(client: Client, name: str, rules: str) -> str:
    client.put("/v1/acl/policy", json_body={"Name": name, "Rules": rules})
    body = {"Description": name, "Policies": [{"Name": name}]}
    return str(client.put("/v1/acl/token", json_body=body).json()["SecretID"])


class Incident:
    """An agent with `INSTANCES`. Tests do not change which of them fail."""

    def __init__(self, address: str, dns_port: int) -> None:
        self.address = address
        self.dns_port = dns_port
        self.root = root = Client(Settings(address, token="root"))
        known = partial(root.get, "/v1/catalog/service/consul", accept=(200, 403, 500))
        wait_until(lambda: b"ServiceID" in known().body, "the server in the catalog")
        for service, node, status in INSTANCES:
            tags = ["Blue", "a+b"] if node == "n1" else []
            weights = {"Passing": 1, "Warning": int(service != "cache")}
            instance = {"Service": service, "Port": 80, "Tags": tags, "Weights": weights}
            register(root, node, Service=instance)
            set_check(root, service, node, status, HOSTILE if service == "cache" else "refused")
        register(root, "dead", Check={"Name": "disk", "Status": "critical", "Output": "full"})
        planned = {"CheckID": "_node_maintenance", "Name": "Maintenance", "Notes": "new kernel"}
        register(root, "planned", Check=planned)
        root.put("/v1/agent/token/dns", json_body={"Token": add_token(root, "dns", DNS_RULES)})
        rules = 'service "api" { policy = "read" }\nnode "n1" { policy = "read" }'
        self.narrow_token = add_token(root, "narrow", rules)

    def resolved_nodes(self, name: str) -> set[str]:
        question = dns.message.make_query(name, "A")
        answer = dns.query.tcp(question, "127.0.0.1", port=self.dns_port, timeout=60)
        return {NODES[int(each.address[-1])] for records in answer.answer for each in records}


@contextmanager
def running_site(**more: Any) -> Iterator[Incident]:
    ports = dict(zip(PORT_NAMES, free_ports(len(PORT_NAMES)), strict=True))
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": "root"}}
    with agent_thread(config={"acl": acl, "ports": ports, **more}) as agent:
        yield Incident(agent.http_address, ports["dns"])


@pytest.fixture(scope="module")
def site() -> Iterator[Incident]:
    with running_site(services=[{"name": "tokenless"}]) as running:
        wait_until(lambda: running.root.get("/v1/internal/ui/blocked-records").json(), "a report")
        yield running


@pytest.fixture
def run(cli: RunCommand, site: Incident, monkeypatch: pytest.MonkeyPatch) -> RunCommand:
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", site.address)
    monkeypatch.setenv("REGISTRY_HTTP_TOKEN", "root")
    return cli


def cells(text: str) -> list[list[str]]:
    """The cells of each line, without the times."""
    lines = re.sub(r"since [-\d: ]+\(\w+\),?", " ", text).splitlines()
    return [re.split(r"\s{2,}", line.strip()) for line in lines if line]


def test_status_ranks_failures_by_harm_and_keeps_maintenance_apart(run: RunCommand) -> None:
    done = run("status")
    assert (done.status, done.err) == (0, "")  # all these are faults of services, or of nodes
    rows = cells(done.out)
    assert [row[:2] for row in rows[rows.index(["Failures:"]) :]] == [
        ["Failures:"],
        ["node planned", "affects 1 service"],
        ["node dead", "affects 2 services"],
        ["service payments", "0 of 2 healthy"],
        ["service api", "2 of 3 healthy"],
        ["service web", "3 of 6 healthy"],
        ["Warnings:"],
        ["service cache", "1 of 1 healthy"],
        ["Not synced to the catalog:"],
        ["test-node", "service tokenless"],
        ["Out of service:"],
        ["node planned", 'in maintenance, reason "new kernel"'],
    ]
    assert "4 failing, 1 with warnings" in done.out
    assert "node maintenance: new kernel" in done.out
    assert "refused; 1 out of service" in done.out
    facts = json.loads(run("status", "-format=json").out)
    assert [(each["Name"], each["Leader"]) for each in facts["Servers"]] == [
        (facts["Leader"], True)
    ]
    assert (facts["FailingServices"][0]["Healthy"], facts["Stale"]) == (0, False)


@pytest.mark.parametrize("cause", ["unknown-token", "denied", "rejected"])
@pytest.mark.parametrize("kind", ["service", "check", "node"])
def test_only_an_agent_with_an_invalid_token_or_node_needs_repair(
    cli: RunCommand, calm: Stub, kind: str, cause: str
) -> None:
    status = 3 if (kind, cause) in {("node", "unknown-token"), ("node", "rejected")} else 0
    record = {"Node": "n1", "Kind": kind, "ID": "x", "Service": "", "Cause": cause, "Error": ""}
    calm.answer("GET /v1/internal/ui/blocked-records", [record])
    done = cli("status")
    assert (done.status, f"{kind} x" in done.out) == (status, True)


def test_a_server_that_does_not_answer_needs_repair(cli: RunCommand, calm: Stub) -> None:
    finding = {"Check": "servers", "Severity": "unknown", "Text": "", "Remedy": ""}
    for node, status in (("s2", 3), ("", 1)):
        calm.answer("GET /v1/operator/findings", [finding | {"Node": node}])
        assert cli("status").status == status


def test_status_and_the_web_ui_agree(run: RunCommand, site: Incident) -> None:
    def without_durations(value: Any) -> Any:
        if isinstance(value, dict):
            names = value.keys() - {"Availability", "DowntimeS"}
            return {name: without_durations(value[name]) for name in names}
        return list(map(without_durations, value)) if isinstance(value, list) else value

    facts = json.loads(run("status", "-format=json").out)
    shown = site.root.get("/v1/internal/ui/health/triage").json()
    assert len(shown["FailingServices"]) == 5
    assert without_durations(shown) == without_durations({name: facts[name] for name in shown})


@pytest.mark.parametrize(
    ("words", "status"),
    [([], 2), (["payments"], 2), (["batch"], 2), (["API"], 3), (["cache"], 3), (["secret"], 0)],
    ids=str,
)
def test_the_exit_status_of_health(run: RunCommand, words: list[str], status: int) -> None:
    assert run("health", *words).status == run("health", *words, "-format=json").status == status


def test_since_is_the_change_of_the_status_and_not_of_the_output(
    run: RunCommand, site: Incident
) -> None:
    def times() -> dict[str, datetime]:
        found = json.loads(run("health", "payments", "-format=json").out)["Instances"]
        return {each["Node"]: datetime.fromisoformat(each["Since"]) for each in found}

    before = times()
    set_check(site.root, "payments", "n1", "critical", "another output")
    assert times() == before
    assert before["dead"] > before["n1"]  # the check of its node failed later
    (row,) = (each for each in run("health").out.splitlines() if each.startswith("payments"))
    assert screen.clock(before["dead"]) in row
    assert row.endswith('dead: node check "disk": full')


@pytest.mark.parametrize("is_terminal", [False, True])
@pytest.mark.parametrize("line", ["status", "health", "health cache", "why cache", "timeline"])
def test_colors_are_only_ours_and_only_on_a_terminal(
    run: RunCommand, monkeypatch: pytest.MonkeyPatch, line: str, is_terminal: bool
) -> None:
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setenv("COLUMNS", "500")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    out = run(*line.split()).out
    assert r"\x1b]0;title\x07\x1b[31m\x9b2J\u202e Leader: forged" in out
    assert ("\x1b[33m" in out) == is_terminal
    assert re.sub(r"(?m)^\x1b\[\d+m(.*)\x1b\[0m$", r"\1", out).replace("\n", "").isprintable()


@pytest.mark.parametrize(("columns", "hang"), [(60, 6), (70, 23)])
def test_a_narrow_terminal_gets_indented_lines(
    run: RunCommand, monkeypatch: pytest.MonkeyPatch, columns: int, hang: int
) -> None:
    monkeypatch.setenv("COLUMNS", str(columns))
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setattr(screen, "clock", lambda time: "17:20:03")
    words = "timeline", "-service=api"
    piped = run(*words).out
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    wrapped = run(*words).out
    assert max(map(len, wrapped.splitlines())) <= columns < max(map(len, piped.splitlines()))
    assert wrapped.replace("\n" + " " * hang, " ") == piped


def test_checks_without_a_name_of_their_own_are_shown_by_id(
    run: RunCommand, site: Incident
) -> None:
    body = {"Name": "twice", "Checks": [{"TTL": "1h"}, {"TTL": "1h", "Name": "named"}]}
    site.root.put("/v1/agent/service/register", json_body=body)
    try:
        wait_until(lambda: len(site.root.get("/v1/health/checks/twice").json()) == 2, "the sync")
        for words in ("health", "twice"), ("timeline", "-service=twice"):
            out = run(*words).out
            assert ('"service:twice:1"' in out, '"named"' in out) == (True, True)
        assert '"named" added (critical until its first result)' in out
        # That this agent has an instance does not explain what other names lack.
        assert "no Connect proxy" in run("why", "twice.connect.consul").err
    finally:
        site.root.put("/v1/agent/service/deregister/twice")
        wait_until(lambda: not site.root.get("/v1/health/service/twice").json(), "the sync")


def test_a_local_instance_is_no_hint_for_another_datacenter(cli: RunCommand, stub: Stub) -> None:
    stub.answer("GET /v1/status/leader", "a:1")
    stub.answer("GET /v1/health/service/web", [])
    stub.answer("GET /v1/agent/services", {"web": {"Service": "web"}})
    assert "this agent has one" in cli("health", "web").err
    assert cli("health", "web", "-datacenter=dc2").err == 'The catalog has no instance of "web"\n'


def test_status_names_the_leader_that_was_elected_while_it_waited(
    cli: RunCommand, stub: Stub
) -> None:
    leaders = iter([b'"failed:1"', b'"elected:1"'])
    stub.answers["GET /v1/status/leader"] = lambda request: (200, next(leaders))
    for path in ("internal/ui/instances", "health/state/any", "agent/members"):
        stub.answer(f"GET /v1/{path}", [])
    assert cli("status").out.startswith("Leader: elected:1")


#: The paths that `status` can do without, and how it names them.
PARTS = {
    "drains": "drains",
    "health/state/critical": "maintenance",
    "internal/ui/absent-nodes": "absent nodes",
    "internal/ui/blocked-records": "records that are not synced",
    "operator/autopilot/state": "autopilot",
    "operator/findings": "self-checks",
    "status/peers": "servers",
    "timeline/checks": "times and flapping",
}


@pytest.fixture
def calm(stub: Stub) -> Stub:
    stub.answer("GET /v1/status/leader", "s1:8300")
    for path in ("internal/ui/instances", "health/state/any", "agent/members", *PARTS):
        stub.answer(f"GET /v1/{path}", [])
    return stub


def test_status_is_not_green_after_any_failed_read(cli: RunCommand, calm: Stub) -> None:
    assert cli("status").status == 0
    asked = {f"GET {each.path.partition('?')[0]}" for each in calm.requests}
    answers = calm.answers
    for request in asked - {"GET /v1/operator/raft/configuration"}:  # the peers replace it
        calm.answers = answers | {request: (500, b"broken")}
        done = cli("status")
        assert (done.status > 0, "broken" in done.out + done.err) == (True, True), request


@pytest.mark.parametrize(
    ("answer", "status", "reason"),
    [
        ((429, b"busy"), 1, "the read failed: busy"),
        ((403, b"Permission denied"), 0, "the token lacks the permission"),
        ((404, b""), 0, "the feature is turned off"),
        ((409, str(ServerTooOld("s1", 4, "x")).encode()), 0, "a server is too old"),
        ((500, b"'x is too old for y'"), 1, "the read failed: 'x is too old for y'"),
    ],
    ids=["overload", "token", "agent", "server", "quoted name"],
)
def test_status_says_why_a_part_is_not_checked(
    cli: RunCommand, calm: Stub, answer: StubAnswer, status: int, reason: str
) -> None:
    calm.answers |= {f"GET /v1/{path}": answer for path in PARTS}
    done = cli("status", "-format=json")
    assert done.status == 1  # never green without the self-checks
    assert json.loads(done.out)["NotChecked"].items() >= {(it, reason) for it in PARTS.values()}
    calm.answer("GET /v1/operator/findings", [])
    assert cli("status").status == status


def test_why_names_the_absent_nodes_of_its_instances(
    run: RunCommand, monkeypatch: pytest.MonkeyPatch
) -> None:
    absent = [AbsentNode(each, "restarting", 18) for each in ("n1", "n2")]
    monkeypatch.setattr(absences, "read_absences", lambda _: absent)
    assert re.findall(r"(\w+) +has announced a restart", run("why", "cache").out) == ["n1"]


@pytest.mark.parametrize("is_answered", [False, True], ids=["server", "client with a cache"])
def test_why_begins_with_what_an_application_gets_without_a_leader(
    run: RunCommand, monkeypatch: pytest.MonkeyPatch, is_answered: bool
) -> None:
    get = Client.get

    def without_leader(client: Client, path: str, asked: Any = None, **more: Any) -> Any:
        if path == "/v1/status/leader":
            return Mock(json=lambda: "")
        if not (is_answered or (asked or {}).get("stale")):
            raise ApiError(500, "No cluster leader")
        return get(client, path, asked, **more)

    monkeypatch.setattr(Client, "get", without_leader)
    done = run("why", "consul")
    query = "/v1/health/service/consul?passing"
    assert done.status == (0 if is_answered else 3)
    assert done.out.startswith(f"{query} fails: 500 No cluster leader\n") is not is_answered
    assert f"{query}{'' if is_answered else '&stale'} returns 1 of 1" in done.out


def test_maintenance_is_a_failure_only_if_nothing_is_left(run: RunCommand) -> None:
    for command in ("health", "why"):
        assert (run(command, "mail").status, run(command, "batch").status) == (0, 2)


def test_a_narrow_token_is_told_that_it_sees_a_part(run: RunCommand, site: Incident) -> None:
    done = run("status", f"-token={site.narrow_token}")
    assert ["Services: 1 registered, none failing"] in cells(done.out)
    assert "cannot see the health of 1" in done.out
    assert (done.status, "ACLs hide results" in done.err) == (0, True)
    for command in ("health", "why"):
        done = run(command, "web", f"-token={site.narrow_token}")
        assert (done.status, done.out) == (1, "")
        assert done.err.startswith('The token sees no instance of "web"')


def test_a_token_that_sees_nothing_gets_no_all_clear(run: RunCommand) -> None:
    assert run("health", "-token=anonymous").status == 1
    done = run("status", "-token=anonymous")
    assert (done.status, "Services: unknown" in done.out) == (1, True)


def test_without_any_server_gossip_names_them(cli: RunCommand, stub: Stub) -> None:
    tags = {"role": "consul", "port": "8300"}
    members = [
        {"Name": name, "Addr": f"10.0.0.{status}", "Port": 8301, "Status": status, "Tags": tags}
        for name, status in (("failed", 4), ("retired", 3))
    ]
    stub.answers["GET /v1/status/leader"] = 500, b"No cluster leader"
    stub.answers["GET /v1/agent/members"] = 200, json.dumps(members).encode()
    done = cli("status")
    assert (done.status, "Servers: 0 of 1 alive" in done.out) == (2, True)
    assert "Start failed again" in done.out
    assert cli("health") == (1, "", "No server answers: No cluster leader; see registry status\n")


@pytest.mark.parametrize(
    ("refusal", "tags", "state"),
    [
        pytest.param((500, b"No cluster leader"), {}, "unreachable", id="killed"),
        pytest.param((500, b"No cluster leader"), {"restart": "60"}, "restarting", id="announced"),
        pytest.param((429, b"RPC rate limit exceeded"), {}, "alive", id="not asked"),
    ],
)
def test_gossip_does_not_speak_for_servers_that_do_not_answer(
    cli: RunCommand, stub: Stub, refusal: tuple[int, bytes], tags: dict[str, str], state: str
) -> None:
    tags = {"role": "consul", "port": "8300", **tags}
    member = {"Name": "s1", "Addr": "10.0.0.1", "Port": 8301, "Status": 1, "Tags": tags}
    stub.answers["GET /v1/status/leader"] = refusal
    stub.answer("GET /v1/agent/members", [member])
    out = cli("status").out
    assert ["s1", "10.0.0.1:8300", state] in cells(out)
    assert f"Servers: {int(state == 'alive')} of 1 alive" in out
    assert ("No answer from s1." in out) is (state == "unreachable")
    assert ("No server is known to have failed" in out) is (state == "alive")
    assert json.loads(cli("status", "-format=json").out)["Servers"][0]["Status"] == state


def test_the_former_entry_of_an_emptied_server_is_not_to_be_started() -> None:
    tags = {"role": "consul", "port": "8300", "id": "new"}
    member = {"Name": "a", "Addr": "10.0.0.1", "Port": 8301, "Status": 1, "Tags": tags}
    peers = [{"ID": each, "Address": "10.0.0.1:8300"} for each in ("former", "new")]
    reader = Mock(leader="", failure="", is_cut_off=False)
    reader.get.return_value = Mock(json=lambda: [member], incomplete=False)
    reader.optional.return_value = {"Servers": peers}
    reader.part.return_value = {"Silent": ["10.0.0.1:8300"]}  # the former id does not answer
    assert [each.status for each in read_servers(reader, {})] == ["replaced", "alive"]


def test_an_agent_that_knows_no_server_does_not_blame_only_the_token(
    cli: RunCommand, stub: Stub
) -> None:
    stub.answers["GET /v1/status/leader"] = 500, b"No known Consul servers"
    stub.answer("GET /v1/agent/members", [])
    assert "has not reached them since its start" in " ".join(cli("status").out.split())


def test_servers_that_the_leader_hears_are_alive_without_gossip() -> None:
    reader = Mock(leader="a:1", failure="")
    reader.get.return_value = Mock(json=list, incomplete=False)  # no members
    reader.optional.return_value = {"Servers": [{"ID": it, "Address": f"{it}:1"} for it in "abc"]}
    reader.part.return_value = {"Servers": {it: {"Healthy": it != "c"} for it in "abc"}}
    found = {each.address: each.status for each in read_servers(reader, {})}
    assert found == {"a:1": "alive", "b:1": "alive", "c:1": "missing"}


def dns_reasons(run: RunCommand, site: Incident, *words: str) -> dict[str, str]:
    """The reasons by node, after a comparison with the answers of DNS and of the health query."""
    facts = json.loads(run("why", *words, "-format=json").out)
    rows = {each["Instance"]["Node"]: each for each in facts["Instances"]}
    in_dns, passing = ({n for n in rows if rows[n][way]["Included"]} for way in ("DNS", "Query"))
    assert in_dns == site.resolved_nodes(facts["DNS"]["Name"])
    assert passing == {each["Node"]["Node"] for each in site.root.get(facts["Query"]).json()}
    return {node: "; ".join(row["DNS"]["Reasons"]) for node, row in rows.items()}


def test_why_gives_the_reasons_of_dns(run: RunCommand, site: Incident) -> None:
    lacks = "the DNS token (acl.tokens.dns, else default) lacks"
    assert dns_reasons(run, site, "web") == {
        "n1": "",
        "n2": "a warning excludes it only with dns_config.only_passing",
        "n3": "a check is critical",
        "dead": "a check of its node is critical",
        "planned": "its node is in maintenance",
        "hidden": f'{lacks} node:read on "hidden"',
    }
    assert dns_reasons(run, site, "secret") == {"n1": f'{lacks} service:read on "secret"'}
    assert "its weight in SRV answers is 0" in dns_reasons(run, site, "cache")["n1"]
    assert dns_reasons(run, site, "api", "-tag=a+b")["n1"] == ""
    assert [run("why", name).status for name in ("consul", "web", "secret")] == [0, 3, 2]


@pytest.mark.parametrize(
    "line", ["api -tag=blue", "blue.API.service.consul", "_api._blue.service.dc1.consul."]
)
def test_why_accepts_dns_names(run: RunCommand, site: Incident, line: str) -> None:
    reasons = dns_reasons(run, site, *line.split())
    assert (reasons["n1"], reasons["n2"]) == ("", 'it lacks the tag "blue"')


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("x" * 64, "not valid in DNS"),
        ("http.port.api.service.consul", 'no port named "http"'),
    ],
)
def test_why_a_name_finds_nothing(run: RunCommand, name: str, text: str) -> None:
    done = run("why", name)
    assert (done.status, text in done.out, "DNS returns 0 of" in done.out) == (2, True, True)


def test_why_lists_only_the_notable_instances_of_a_large_service(cli: RunCommand) -> None:
    def why(*words: str) -> tuple[int, list[str], str]:
        done = cli("why", "big", f"-http-addr={site.address}", "-token=root", *words)
        listed = re.findall(r"(?m)^(i\d+) on n1", done.out)
        return done.status, listed, "".join(re.findall(r"Not listed: .*", done.out))

    def add(number: int, status: str = "passing") -> None:
        service = {"Service": "big", "ID": f"i{number}", "Tags": ["rare"] * (number == 0)}
        check = {"Name": f"c{number}", "ServiceID": f"i{number}", "Status": status}
        register(site.root, "n1", Service=service, Check=check)

    with running_site() as site:
        for number in range(10):
            add(number)
        assert why() == (0, [f"i{number}" for number in range(10)], "")
        for number in range(10, 40):
            add(number)
        assert why() == (0, [], "Not listed: 40 instances, healthy and returned. -all lists them.")
        for status in "critical", "passing", "critical", "passing":  # it is flapping
            add(7, status)
        add(8, "warning")
        add(9, "critical")
        rest = "Not listed: 37 instances, healthy and returned. -all lists them."
        assert why() == (3, ["i9", "i8", "i7"], rest)
        _, listed, rest = why("-tag=rare")
        assert (listed[:3], len(listed)) == (["i9", "i8", "i7"], 30)
        assert "10 instances, 9 of them failing or left out" in rest
        _, listed, rest = why("-all")
        assert (len(listed), rest) == (40, "")
        done = cli("why", "big", f"-http-addr={site.address}", "-token=root", "-format=json")
        assert len(json.loads(done.out)["Instances"]) == 40
        notable = site.root.get("/v1/timeline/checks", {"service": "big", "notable": True}).json()
        assert sorted(each["CheckID"] for each in notable) == ["c7", "c8", "c9"]


@pytest.mark.parametrize("name", ["my.app", "my.app.service.consul"])
def test_why_finds_a_service_with_a_dot(run: RunCommand, name: str) -> None:
    assert "DNS returns 1 of" in run("why", name).out


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("why paymnets", "did you mean payments?"),
        ("health paymnets", "did you mean payments?"),
        ("why n1.node.consul", "is not the DNS name of a service"),
        ("why a.web.service.consul -tag=b", "does not go with this tag"),
        ("why web.service.mars.consul", "No path to datacenter"),
        ("why near.query.consul", "is a prepared query"),
        ("timeline -since=soon", "since"),
        ("timeline -since=25:00", "since"),
        ("timeline -follow -until=1m", "leave out -until"),
    ],
)
def test_bad_input_gets_one_line(run: RunCommand, line: str, message: str) -> None:
    done = run(*line.split())
    assert (done.status, done.out, done.err.count("\n"), message in done.err) == (1, "", 1, True)


@pytest.mark.slow
def test_only_passing_and_features_that_are_turned_off(cli: RunCommand) -> None:
    off = {"disable": ["console", "timeline"]}
    with running_site(dns_config={"only_passing": True}, plugins=off) as site:

        def run(*words: str) -> Any:
            return cli(*words, "-token=root", f"-http-addr={site.address}")

        assert "only_passing is set" in dns_reasons(run, site, "web")["n2"]
        site.root.put("/v1/agent/token/dns", json_body={"Token": "deleted"})
        assert "The DNS token of this agent does not exist" in run("why", "web").out
        done = run("status")
        assert ["payments", "0 of 2 healthy"] in [row[:2] for row in cells(done.out)]
        assert re.search("Not checked: .*absent nodes.*turned off", done.err)
        assert run("timeline").status == 1


def test_timeline_pages_back_to_its_limit_and_names_the_author(
    run: RunCommand, site: Incident, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(timeline, "PAGE_MAX", 2)
    token = add_token(site.root, "deployer", 'key_prefix "" { policy = "write" }')
    for name in "abcd":
        Client(Settings(site.address, token)).put(f"/v1/kv/db/{name}", {"reason": "tuning"})
    done = run("timeline", "-since=10m", "-prefix=db/", "-limit=3")
    form = r'key +db/(.) written, by "deployer" \(token \w{8}, [\d.]+ via \S+\), reason "tuning"\n'
    assert re.findall(form, done.out) == ["b", "c", "d"]
    assert "Only the newest 3 entries" in done.err
    assert len(json.loads(run("timeline", "-prefix=db/", "-format=json").out)["Entries"]) == 4


@pytest.fixture
def two_hours_east() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "EET-2")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("two_hours_east")
@pytest.mark.parametrize(
    ("text", "sent"),
    [
        ("10m", "10m"),
        ("1d12h", "24h12h"),
        ("0:05", "2025-01-30T22:05:00+00:00"),
        ("23:50:03", "2025-01-30T21:50:03+00:00"),
        ("2025-01-02 17:20:03", "2025-01-02T15:20:03+00:00"),
        ("2025-01-02T17:20:03Z", "2025-01-02T17:20:03+00:00"),
    ],
)
def test_since_accepts_what_the_commands_print(run: RunCommand, text: str, sent: str) -> None:
    assert timeline.for_api(text, datetime.fromisoformat("2025-01-31T00:10+02:00")) == sent
    assert run("timeline", f"-since={text}", "-limit=1").status == 0


ENTRY = {
    "ID": "a",
    "Index": 1,
    "Time": "2025-01-31T10:00:00Z",
    "Kind": "check",
    "Action": "critical",
}


@pytest.mark.parametrize("in_period", ["a", ""])
def test_follow_continues_at_its_cursor_after_a_failure(
    cli: RunCommand, stub: Stub, monkeypatch: pytest.MonkeyPatch, in_period: str
) -> None:
    def page(names: str) -> StubAnswer:
        return 200, json.dumps(
            {"Entries": [ENTRY | {"ID": each} for each in names], "More": False}
        ).encode()

    start = [page("a"), page(in_period)]  # the newest entry of all, and those since -since
    answers = iter([*start, (500, b"No cluster leader"), page("b"), (403, b"ACL not found")])

    def answer(request: StubRequest) -> StubAnswer:
        return next(answers)

    monkeypatch.setattr(timeline, "retry_pause_s", lambda *_: 0)
    stub.answers |= {"GET /v1/status/leader": (200, b'"a:1"'), "GET /v1/timeline": answer}
    done = cli("timeline", "-follow", "-format=json")
    printed = [json.loads(line)["ID"] for line in done.out.splitlines()]
    assert (done.status, printed) == (1, [*in_period, "b"])
    assert not any("since" in each.path for each in stub.requests if "after" in each.path)
    assert re.findall(r"after=(\w)", " ".join(each.path for each in stub.requests)) == [*"aab"]
    assert "Retrying" in done.err


@pytest.mark.parametrize(
    ("seconds", "text"), [(-3, "0s"), (59, "59s"), (665, "11m5s"), (3605, "1h"), (90061, "1d1h")]
)
def test_spans(seconds: int, text: str) -> None:
    assert screen.span(seconds) == text


def comparison(*statuses: str, has_majority: bool = True, **more: Any) -> dict[str, Any]:
    when = {"Index": 7, "Time": "2020-01-01T00:00:00Z"}
    servers = [
        {
            "ID": f"id{number}",
            "Name": f"s{number}",
            "Status": status,
            "Reason": "does not answer" if status == "not-compared" else "",
            "Tables": ["kv", "sessions"] if status == "different" else [],
            "HasMajority": has_majority,
            **when,
        }
        for number, status in enumerate(statuses, 1)
    ]
    return {**when, "Servers": servers, "Running": None, **more}


@pytest.mark.parametrize(
    ("report", "statuses", "text"),
    [
        (comparison("equal", "equal"), (0, 0), "State: 2 of 2 servers equal at index 7, "),
        (comparison("not-compared"), (0, 0), "State: not compared (single server)"),
        (comparison(*["not-compared"] * 2, Time=None), (3, 0), "State: not compared yet"),
        (comparison("equal", "equal", "not-compared"), (3, 0), "Not compared: s3 does not answer."),
        (comparison("equal", "equal", "different"), (2, 3), "Replace the data of s3: see"),
        (comparison(*["different"] * 2, has_majority=False), (2, 3), "No majority says which"),
    ],
)
def test_compare_and_status_show_the_same_comparison(
    cli: RunCommand, stub: Stub, report: Any, statuses: tuple[int, int], text: str
) -> None:
    running = comparison("equal", "equal", Running={"ID": "x", "Rows": 1500})
    answers = iter([running, report])
    stub.answers["PUT /v1/operator/compare"] = lambda _: (200, json.dumps(next(answers)).encode())
    stub.answer("GET /v1/operator/compare", report)
    stub.answer("GET /v1/operator/findings", [])
    stub.answer("GET /v1/status/leader", "s1:8300")
    for path in ("internal/ui/instances", "health/state/any", "agent/members"):
        stub.answer(f"GET /v1/{path}", [])
    compared = cli("operator", "compare")
    shown = cli("status")
    assert (compared.status, shown.status) == statuses
    assert (text in compared.out, text in shown.out) == (True, True)
    assert compared.err == "Comparing: the slowest server has read 1,500 rows...\n"


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        ({}, ["added and passing"]),
        ({"Time": "2025-01-31T10:00:04Z"}, ["added, and passing 4s later"]),
        ({"Action": "warning"}, ["critical", "warning"]),
        ({"Time": "2025-01-31T10:05:00Z"}, ["critical", "passing"]),
        ({"Node": "b"}, ["critical", "passing"]),
    ],
)
def test_a_new_check_that_passes_at_once_has_one_line(
    result: dict[str, str], expected: list[str]
) -> None:
    new = ENTRY | {"Node": "a", "CheckID": "web"}
    entries = [new, new | {"Action": "passing", "Previous": "critical"} | result]
    folded = timeline.fold_new_checks(decode(entries, list[TimelineEntryObject]))
    assert [each.action for each in folded] == expected
