"""Commands for an agent and its cluster: members, rtt, keyring, operator, event, exec, debug."""

import base64
import json
import os
import re
import signal
import stat
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import pytest

from registry import COMPATIBLE_VERSION
from registry.cli.commands.rtt import distance_s
from registry.testing.command_line import RunCommand, Stub, StubRequest
from registry.testing.process import AgentProcess, wait_until

NODE = "cli-node"


def member(name: str, status: int = 1, **tags: str) -> dict[str, Any]:
    return {"Name": name, "Addr": "10.0.0.1", "Port": 8301, "Status": status, "Tags": tags}


SERVER = {"role": "consul", "build": "1.8.4:abc", "vsn": "2", "dc": "dc1"}


# members, info, join, leave, force-leave, reload, monitor


@pytest.mark.parametrize(
    ("words", "rows"),
    [
        pytest.param(
            [],
            [
                "z   10.0.0.1:8301  alive   server  1.8.4  2  dc1  <all>",
                "a   10.0.0.1:8301  failed  client  < 0.3",
                "v6  [::1]:8301     left    client  < 0.3",
            ],
            id="servers-first",
        ),
        pytest.param(["-status=fail.*"], ["a  10.0.0.1:8301  failed  client  < 0.3"], id="status"),
        pytest.param(
            ["-status=aile"], ["a  10.0.0.1:8301  failed  client  < 0.3"], id="part-of-it"
        ),
        pytest.param(
            ["-detailed", "-status=alive"],
            ["z  10.0.0.1:8301  alive  build=1.8.4:abc,dc=dc1,role=consul,segment=<all>,vsn=2"],
            id="detailed",
        ),
    ],
)
def test_members(cli: RunCommand, stub: Stub, words: list[str], rows: list[str]) -> None:
    found = [member("a", 4), member("z", 1, **SERVER), {**member("v6", 3), "Addr": "::1"}]
    stub.answer("GET /v1/agent/members", found)
    done = cli("members", *words)
    shown = [re.sub(r" {2,}", "  ", line) for line in done.out.splitlines()]
    if words == []:
        assert shown[0] == "Node  Address  Status  Type  Build  Protocol  DC  Segment"
    assert (done.status, done.err) == (0, "")
    for row in rows:
        wanted = re.sub(r" {2,}", "  ", row)
        assert any(line.startswith(wanted) for line in shown[1:]), (wanted, shown)
    assert len(shown) == len(rows) + 1
    assert [line.split()[0] for line in shown[1:]] == [row.split()[0] for row in rows]


@pytest.mark.parametrize(
    ("build", "status", "words", "last_cells"),
    [
        pytest.param("1.8.4:registry-0.9.0", 1, [], "Segment <all> <all>", id="one-version"),
        pytest.param("1.8.4:registry-1.0.0", 1, [], "Version 0.9.0 1.0.0", id="upgrade"),
        pytest.param("1.8.4:registry-0.8.0", 3, [], "Segment <all> <all>", id="the-old-one-left"),
        pytest.param("1.8.4:registry-0.8.0", 4, ["-status=alive"], "Version 0.9.0", id="filtered"),
        pytest.param("1.8.4:12b16df3", 1, [], "Version 0.9.0 consul", id="move-from-consul"),
    ],
)
def test_members_adds_our_version_while_it_differs(
    cli: RunCommand, stub: Stub, build: str, status: int, words: list[str], last_cells: str
) -> None:
    first = member("a", 1, **SERVER | {"build": "1.8.4:registry-0.9.0"})
    stub.answer("GET /v1/agent/members", [first, member("b", status, **SERVER | {"build": build})])
    rows = [line.split() for line in cli("members", *words).out.splitlines()]
    assert [row[-1] for row in rows] == last_cells.split()
    assert {" ".join(row[3:8]) for row in rows[1:]} == {"server 1.8.4 2 dc1 <all>"}


def test_no_matching_member(registry: RunCommand) -> None:
    assert registry("members", "-status=left") == (2, "", "")
    assert "Failed to compile status regexp" in registry("members", "-status=(").err


#: Block of `info` -> the names that existing scripts read.
STATISTICS = {
    "agent": "check_monitors check_ttls checks services",
    "build": "prerelease revision version",
    "consul": "acl bootstrap known_datacenters leader leader_addr server",
    "raft": "applied_index commit_index fsm_pending last_contact last_log_index last_log_term "
    "last_snapshot_index last_snapshot_term latest_configuration latest_configuration_index "
    "num_peers protocol_version protocol_version_max protocol_version_min snapshot_version_max "
    "snapshot_version_min state term",
    "runtime": "arch cpu_count goroutines max_procs os version",
    "serf_lan": "coordinate_resets encrypted event_queue event_time failed health_score "
    "intent_queue left member_time members query_queue query_time",
}


def test_info(registry: RunCommand) -> None:
    done = registry("info")
    assert done.status == 0
    names: dict[str, list[str]] = {}
    for line in done.out.splitlines():
        if not line.startswith("\t"):
            block = names.setdefault(line.removesuffix(":"), [])
        else:
            block.append(line.strip().split(" =")[0])
    assert list(names) == [*STATISTICS, "serf_wan"]
    for shown, wanted in STATISTICS.items():
        assert names[shown] == sorted(names[shown])
        assert set(wanted.split()) <= set(names[shown])
    assert "\tarch = x86_64\n" not in done.out


def test_join(registry: RunCommand, agent: AgentProcess) -> None:
    own = f"127.0.0.1:{agent.ports['serf_lan']}"
    assert registry("join", own).out == "Successfully joined cluster by contacting 1 nodes.\n"
    done = registry("join", "127.0.0.1:9")
    assert (done.status, done.out) == (1, "")
    assert done.err.startswith(
        "Error joining address '127.0.0.1:9': Unexpected response code: 500 (1 error occurred:\n"
        "\t* Failed to join 127.0.0.1: "
    )
    assert done.err.endswith("\n\n)\nFailed to join any nodes.\n")
    assert registry("join").err.startswith("At least one address to join must be specified; see")


def test_leave(cli: RunCommand, stub: Stub) -> None:
    stub.answer("PUT /v1/agent/leave", b"")
    assert cli("leave") == (0, "Graceful leave complete\n", "")
    done = cli("leave", "x", "y")
    assert (done.status, done.err) == (
        1,
        "Error found unexpected args: [x y]; see registry leave -h\n",
    )
    assert done.out == ""


def test_force_leave(cli: RunCommand, stub: Stub) -> None:
    stub.answer("PUT /v1/agent/force-leave/a", b"")
    assert cli("force-leave", "-prune", "a") == (0, "", "")
    assert stub.requests[0].path == "/v1/agent/force-leave/a?prune="
    assert cli("force-leave").err.startswith("A single node name must be specified")


def test_reload_warns_of_a_pending_restart(cli: RunCommand, stub: Stub) -> None:
    stub.answer("PUT /v1/agent/reload", b'{"Items": [], "PendingRestart": ["ports.http"]}')
    warning = "Warning! A restart is pending for: ports.http\n"
    assert cli("reload") == (0, "Configuration reload triggered\n", warning)


def test_reload(registry: RunCommand, agent: AgentProcess) -> None:
    path = agent.write_config("50-web.json", {"service": {"name": "cli-web", "port": 80}})
    wait_until(
        lambda: "cli-web" in agent.client.get("/v1/agent/services").json(),
        "the edit to be followed",
    )
    path.unlink()
    done = registry("reload")
    assert (done.status, done.err) == (0, "")
    assert done.out.startswith("Configuration reload triggered\n")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_monitor(agent: AgentProcess, registry: RunCommand, number: signal.Signals) -> None:
    command = [sys.executable, "-m", "registry", "monitor", "-log-level=debug"]
    environment = {**os.environ, "REGISTRY_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}"}
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment
    ) as process:
        assert process.stdout is not None
        os.set_blocking(process.stdout.fileno(), False)

        def has_output() -> bool:
            agent.client.put("/v1/agent/reload")  # writes a log line
            return bool(process.stdout and process.stdout.read())

        wait_until(has_output, "a line of the log")
        process.send_signal(number)
        _, err = process.communicate(timeout=20)
    assert (process.returncode, err) == (0, b"")
    done = registry("monitor", "-log-level=nonsense")
    assert done.err == (
        "Error starting monitor: Unexpected response code: 400 "
        "(Bad request: Unknown log level: nonsense)\n"
    )


def test_monitor_reports_the_end_of_the_stream(cli: RunCommand, stub: Stub) -> None:
    stub.answer("GET /v1/agent/monitor", b"one line\n")
    assert cli("monitor") == (
        1,
        "one line\n\nRemote side ended the monitor! This usually means that the\n"
        "remote side has exited or crashed.\n",
        "",
    )


# rtt


def place(x: float = 0.0, height: float = 0.0, adjustment: float = 0.0) -> dict[str, Any]:
    return {"Vec": [x, *[0.0] * 7], "Error": 1.5, "Height": height, "Adjustment": adjustment}


@pytest.mark.parametrize(
    ("first", "second", "seconds"),
    [
        pytest.param(place(), place(), 0.0, id="same"),
        pytest.param(place(0.003), place(-0.001), 0.004, id="distance"),
        pytest.param(place(0.003, height=0.001), place(height=0.002), 0.006, id="heights"),
        pytest.param(place(0.003, adjustment=0.001), place(), 0.004, id="adjusted"),
        pytest.param(place(0.003, adjustment=-0.004), place(), 0.003, id="never-negative"),
    ],
)
def test_distance(first: dict[str, Any], second: dict[str, Any], seconds: float) -> None:
    assert distance_s(first, second) == pytest.approx(seconds)


@pytest.mark.parametrize(
    ("words", "status", "out", "err"),
    [
        pytest.param(
            ["a", "b"], 0, "Estimated a <-> b rtt: 3.000 ms (using LAN coordinates)", "", id="two"
        ),
        pytest.param(
            ["a"], 0, "Estimated a <-> me rtt: 4.000 ms (using LAN coordinates)", "", id="own"
        ),
        pytest.param(
            ["-wan", "a.dc1", "a.dc2"],
            0,
            "Estimated a.dc1 <-> a.dc2 rtt: 1.000 ms (using WAN coordinates)",
            "",
            id="wan",
        ),
        pytest.param(
            ["-wan", "a.dc2"],
            0,
            "Estimated a.dc2 <-> me.dc1 rtt: 7.000 ms (using WAN coordinates)",
            "",
            id="wan-own",
        ),
        pytest.param(
            ["a", "x"], 1, "", 'Could not find a coordinate for node "x"', id="unknown"
        ),
        pytest.param(
            ["-wan", "a"],
            1,
            "",
            "Node names must be specified as <node name>.<datacenter> with -wan",
            id="wan-name",
        ),
    ],
)  # fmt: skip
def test_rtt(
    cli: RunCommand, stub: Stub, words: list[str], status: int, out: str, err: str
) -> None:
    stub.answer("GET /v1/agent/self", {"Config": {"NodeName": "me", "Datacenter": "dc1"}})
    lan = {"a": place(), "b": place(0.003), "me": place(0.004)}
    stub.answer(
        "GET /v1/coordinate/nodes", [{"Node": name, "Coord": at} for name, at in lan.items()]
    )
    wan = {"dc1": {"a": place(), "me": place(0.008)}, "dc2": {"a": place(0.001)}}
    areas = [
        {
            "Datacenter": datacenter,
            "Coordinates": [{"Node": name, "Coord": at} for name, at in nodes.items()],
        }
        for datacenter, nodes in wan.items()
    ]
    stub.answer("GET /v1/coordinate/datacenters", areas)
    done = cli("rtt", *words)
    assert (done.status, done.out.rstrip(), done.err.rstrip()) == (status, out, err)


def test_rtt_uses_the_coordinate_of_the_agent(registry: RunCommand) -> None:
    wait_until(lambda: registry("rtt", NODE).status == 0, "the node's coordinate", seconds=60)
    assert registry("rtt", "a", "b", "c").err.startswith("One or two node names must be")


# keyring

KEY = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="


def test_keys_are_listed_by_pool(cli: RunCommand, stub: Stub) -> None:
    pool = {"Datacenter": "dc1", "Segment": "", "NumNodes": 3, "Messages": None}
    stub.answer(
        "GET /v1/operator/keyring",
        [
            {**pool, "WAN": True, "Keys": {KEY: 1}, "NumNodes": 1},
            {**pool, "WAN": False, "Keys": {"b=": 2, "a=": 3}, "Messages": {"n1": "no key"}},
        ],
    )
    done = cli("keyring", "-list", "-local-only", "-relay-factor=2")
    assert done == (
        0,
        "==> Gathering installed encryption keys...\n"
        f"\nWAN:\n  {KEY} [1/1]\n"
        "\ndc1 (LAN):\n\tn1: no key\n  a= [3/3]\n  b= [2/3]\n",
        "",
    )
    assert stub.requests[0].path == "/v1/operator/keyring?local-only=true&relay-factor=2"


@pytest.mark.parametrize(
    ("flag", "method", "message"),
    [
        pytest.param("-install", "POST", "==> Installing new gossip encryption key...", id="add"),
        pytest.param("-use", "PUT", "==> Changing primary gossip encryption key...", id="use"),
        pytest.param("-remove", "DELETE", "==> Removing gossip encryption key...", id="remove"),
    ],
)
def test_keys_are_changed(
    cli: RunCommand, stub: Stub, flag: str, method: str, message: str
) -> None:
    stub.answer(f"{method} /v1/operator/keyring", b"")
    assert cli("keyring", f"{flag}={KEY}") == (0, f"{message}\n", "")
    assert stub.requests[-1].body == f'{{"Key": "{KEY}"}}'.encode()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        pytest.param([], "One of -list, -list-primary, -install", id="nothing"),
        pytest.param(["-list", "-use=a"], "Only a single action is allowed", id="two"),
        pytest.param(["-list", "-relay-factor=6"], "Error parsing relay factor", id="relay"),
        pytest.param(["-use=a", "-local-only"], "Error validating local-only", id="local-only"),
        pytest.param(["-list"], "error: Unexpected response code: 500 (no gossip", id="no-keys"),
    ],
)
def test_keyring_refusals(registry: RunCommand, words: list[str], message: str) -> None:
    done = registry("keyring", *words)
    assert done.status == 1
    assert done.err.startswith(message)


# operator


def test_list_peers(cli: RunCommand, stub: Stub) -> None:
    server = {"ID": "1", "Node": "a", "Address": "10.0.0.1:8300", "ProtocolVersion": "3"}
    stub.answer(
        "GET /v1/operator/raft/configuration",
        {
            "Servers": [
                {**server, "Leader": True, "Voter": True},
                {**server, "Node": "b", "Leader": False, "Voter": False, "ProtocolVersion": ""},
            ]
        },
    )
    assert cli("operator", "raft", "list-peers", "-stale").out == (
        "Node  ID  Address        State     Voter  RaftProtocol\n"
        "a     1   10.0.0.1:8300  leader    true   3\n"
        "b     1   10.0.0.1:8300  follower  false  <=1\n"
    )


@pytest.mark.parametrize(
    ("words", "out", "err"),
    [
        pytest.param(["-id=1"], 'Removed peer with id "1"\n', "", id="id"),
        pytest.param(["-address=a:1"], 'Removed peer with address "a:1"\n', "", id="address"),
        pytest.param([], "", "an address or id is required for the peer to remove", id="neither"),
        pytest.param(["-id=1", "-address=a"], "", "cannot give both an address and id", id="both"),
    ],
)
def test_remove_peer(cli: RunCommand, stub: Stub, words: list[str], out: str, err: str) -> None:
    stub.answer("DELETE /v1/operator/raft/peer", b"")
    done = cli("operator", "raft", "remove-peer", *words)
    message = f"Error removing peer: {err}\n" if err else ""
    assert done == (bool(err), out, message)


@pytest.mark.parametrize(
    ("words", "asked"),
    [pytest.param([], "", id="any-server"), pytest.param(["-id=1"], "?id=1", id="one-server")],
)
def test_transfer_leader(cli: RunCommand, stub: Stub, words: list[str], asked: str) -> None:
    path = "/v1/operator/raft/transfer-leader"
    stub.answer(f"POST {path}", {"Success": True})
    assert cli("operator", "raft", "transfer-leader", *words) == (0, "Success\n", "")
    assert [request.path for request in stub.requests] == [path + asked]


def test_a_single_server_refuses_a_leadership_transfer(registry: RunCommand) -> None:
    done = registry("operator", "raft", "transfer-leader")
    assert (done.status, done.out) == (1, "")
    assert done.err.startswith("Error transferring leadership: Unexpected response code: 500")


def test_autopilot(registry: RunCommand) -> None:
    before = registry("operator", "autopilot", "get-config").out
    assert before.startswith("CleanupDeadServers = true\nLastContactThreshold = 200ms\n")
    assert before.endswith('UpgradeVersionTag = ""\n')
    changed = registry(
        "operator", "autopilot", "set-config", "-cleanup-dead-servers=false", "-min-quorum=3",
        "-last-contact-threshold=300ms", "-redundancy-zone-tag=zone",
    )  # fmt: skip
    assert changed == (0, "Configuration updated!\n", "")
    after = registry("operator", "autopilot", "get-config").out
    assert after == (
        before.replace("Servers = true", "Servers = false")
        .replace("200ms", "300ms")
        .replace("MinQuorum = 0", "MinQuorum = 3")
        .replace('ZoneTag = ""', 'ZoneTag = "zone"')
    )


def test_ok_to_stop_says_no(registry: RunCommand) -> None:
    unknown = registry("operator", "ok-to-stop", "nobody")
    assert (unknown.status, unknown.out, 'Unknown node "nobody"' in unknown.err) == (1, "", True)
    name = registry("members").out.splitlines()[1].split()[0]
    reason = f"{name} is the only voter, so writes stop until it is back."
    no = f"No, do not stop {name} now.\n  {reason}\n"
    assert registry("operator", "ok-to-stop", name) == (2, no, "")


def test_ok_to_stop_says_yes(cli: RunCommand, stub: Stub) -> None:
    stub.answer("GET /v1/operator/ok-to-stop", {"OK": True, "Reasons": ["r"], "Warnings": ["w"]})
    yes = "Yes, a can be stopped.\n  r\n  Warning: w\n"
    assert cli("operator", "ok-to-stop", "a") == (0, yes, "")


def test_a_concurrent_change_of_autopilot_is_not_overwritten(cli: RunCommand, stub: Stub) -> None:
    path = "/v1/operator/autopilot/configuration"
    stub.answer(f"GET {path}", {"ModifyIndex": 7, "MinQuorum": 0})
    stub.answer(f"PUT {path}", b"false")
    done = cli("operator", "autopilot", "set-config", "-min-quorum=3")
    message = "Configuration could not be atomically updated, please try again\n"
    assert done == (1, message, "")
    assert stub.requests[1].path == f"{path}?cas=7"
    done = cli("operator", "autopilot", "set-config", "-server-stabilization-time=soon")
    assert "for flag -server-stabilization-time: use a number with a unit" in done.err
    done = cli("operator", "autopilot", "set-config", "-min-quorum=-1")
    assert "for flag -min-quorum: use a whole number without a sign" in done.err


USAGE = """Billable Service Instances Total: 3
dc1 Billable Service Instances: 3

Billable Services
Services  Service instances
2         3

Nodes
Datacenter  Count
dc1         1

Total       1

Connect Services
Type            Service instances
connect-native  0
mesh-gateway    1
"""

USAGE_EVERYWHERE = """Billable Service Instances Total: 6
dc1 Billable Service Instances: 3
dc2 Billable Service Instances: 3

Billable Services
Datacenter  Services  Service instances
dc1         2         3
dc2         2         3

Total       4         6
"""


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        pytest.param([], USAGE, id="all"),
        pytest.param(["-billable"], USAGE[: USAGE.index("\nNodes")], id="billable"),
        pytest.param(["-connect"], USAGE[USAGE.index("Connect") :], id="connect"),
        pytest.param(["-all-datacenters", "-billable"], USAGE_EVERYWHERE, id="everywhere"),
    ],
)
def test_usage(cli: RunCommand, stub: Stub, words: list[str], shown: str) -> None:
    mesh = {"mesh-gateway": 1, "connect-native": 0}
    usage = {
        "Nodes": 1,
        "Services": 2,
        "BillableServiceInstances": 3,
        "ConnectServiceInstances": mesh,
    }

    def answer(request: StubRequest) -> tuple[int, bytes]:
        datacenter = request.path.partition("?dc=")[2] or "dc1"
        return 200, json.dumps({"Usage": {datacenter: usage}}).encode()

    stub.answer("GET /v1/catalog/datacenters", ["dc1", "dc2"])
    stub.answers["GET /v1/operator/usage"] = answer
    assert cli("operator", "usage", "instances", *words) == (0, shown, "")


def test_usage_of_an_agent(registry: RunCommand, agent: AgentProcess) -> None:
    nodes = len(agent.client.get("/v1/catalog/nodes").json())  # other tests share the agent
    done = registry("operator", "usage", "instances", "-all-datacenters")
    assert (done.status, done.err) == (0, "")
    assert f"\nNodes\nDatacenter  Count\ndc1         {nodes}\n" in done.out


# event and exec


@pytest.mark.parametrize(
    ("words", "message"),
    [
        pytest.param([], "Event name must be specified; see registry event -h", id="no-name"),
        pytest.param(["-name=e", "a", "b"], "Too many command line arguments; see", id="args"),
        pytest.param(["-name=e", "-tag=t"], "Cannot provide tag filter without", id="tag"),
        pytest.param(["-name=e", "-node=("], "Failed to compile node filter regexp", id="node"),
        pytest.param(["-name=e", "-service=("], "Failed to compile service filter", id="service"),
        pytest.param(
            ["-name=e", "-service=s", "-tag=("], "Failed to compile tag filter", id="tag-pattern"
        ),
        pytest.param(["-name=e", "x" * 600], "Error firing event: Unexpected", id="too-large"),
    ],
)
def test_event_refusals(registry: RunCommand, words: list[str], message: str) -> None:
    done = registry("event", *words)
    assert (done.status, done.out) == (1, "")
    assert done.err.startswith(message)


def test_event(registry: RunCommand, agent: AgentProcess) -> None:
    def seen(name: str) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = agent.client.get("/v1/event/list", {"name": name}).json()
        return found

    assert registry("event", "-name=announce", "-node=others").status == 0
    done = registry("event", "-name=announce", "-node=cli-.*", "1.2.3")
    assert (done.status, done.err) == (0, "")
    wait_until(lambda: bool(seen("announce")), "the event")
    [event] = seen("announce")
    assert done.out == f"Event ID: {event['ID']}\n"
    assert base64.b64decode(event["Payload"]) == b"1.2.3"


@pytest.mark.parametrize(
    ("words", "stdin", "status", "out"),
    [
        pytest.param(["echo", "hello"], b"", 0, ["hello", "", "0"], id="shell"),
        pytest.param(["exit", "3"], b"", 2, ["3"], id="fails"),
        pytest.param(["-shell=false", "echo", "$HOME"], b"", 0, ["$HOME", "", "0"], id="no-shell"),
        pytest.param(["-"], b"#!/bin/sh\necho script\n", 0, ["script", "", "0"], id="script"),
    ],
)
def test_exec(
    registry: RunCommand,
    agent: AgentProcess,
    words: list[str],
    stdin: bytes,
    status: int,
    out: list[str],
) -> None:
    done = registry("exec", "-wait=1500ms", "-wait-repl=0s", f"-node=^{NODE}$", *words, stdin=stdin)
    *lines, code = out
    assert done.out.splitlines() == [
        *(f"    {NODE}: {line}" for line in lines),
        f"==> {NODE}: finished with exit code {code}",
        "1 / 1 node(s) completed / acknowledged",
    ]
    assert (done.status, done.err) == (status, "")
    assert agent.client.kv_list("_rexec/") == []
    names = [each["Name"] for each in agent.client.get("/v1/session/list").json()]
    assert not any(name.startswith("Remote Exec") for name in names)


def test_exec_prints_each_step_with_verbose(registry: RunCommand) -> None:
    done = registry("exec", "-verbose", "-wait=1500ms", "-wait-repl=0s", "-prefix=jobs", "true")
    shapes = [
        r"Created remote execution session: [0-9a-f-]{36}",
        r"Uploaded remote execution spec",
        r"Fired remote execution event: [0-9a-f-]{36}",
        rf"==> {NODE}: acknowledged",
        rf"==> {NODE}: finished with exit code 0",
        r"1 / 1 node\(s\) completed / acknowledged",
        r"Completed in \d\.\d\d seconds",
    ]
    lines = done.out.splitlines()
    assert len(lines) == len(shapes)
    for shape, line in zip(shapes, lines, strict=True):
        assert re.fullmatch(shape, line)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_exec_and_its_session(agent: AgentProcess, number: signal.Signals) -> None:
    command = [sys.executable, "-m", "registry", "exec", "-service=^none$", "-wait=60s", "true"]
    environment = {**os.environ, "REGISTRY_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}"}
    jobs = agent.client.kv_list
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment
    ) as process:
        wait_until(lambda: bool(jobs("_rexec/")), "the job")
        process.send_signal(number)
        out, err = process.communicate(timeout=20)
    assert (process.returncode, out, err) == (1, b"", b"")
    assert jobs("_rexec/") == []


def test_exec_without_matching_nodes(registry: RunCommand) -> None:
    done = registry("exec", "-wait=100ms", "-wait-repl=0s", "-service=^none$", "true")
    assert done[:2] == (2, "0 / 0 node(s) completed / acknowledged\n")
    assert done.err.startswith("No node ran the command")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        pytest.param([], "Must specify a command to execute; see", id="nothing"),
        pytest.param(["-"], "Must specify a command to execute; see", id="empty-script"),
        pytest.param(["-shell=false", "-"], "Cannot configure -shell=false when", id="script"),
        pytest.param(["-tag=t", "true"], "Cannot provide tag filter without", id="tag"),
        pytest.param(
            ["-datacenter=dc9", "true"],
            "Failed to create session: Failed to find registry server in remote datacenter: ",
            id="datacenter",
        ),
    ],
)
def test_exec_refusals(registry: RunCommand, words: list[str], message: str) -> None:
    done = registry("exec", *words)
    assert (done.status, done.out) == (1, "")
    assert done.err.startswith(message)


# debug


def test_debug_collects_all_parts(
    registry: RunCommand, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.cli.commands.debug.DURATION_SECONDS_MIN", 1)
    monkeypatch.setattr("registry.cli.commands.debug.INTERVAL_SECONDS_MIN", 1)
    done = registry("debug", "-duration=1s", "-interval=1s", "-output=d", "-capture=pprof",
                    "-capture=metrics", "-capture=agent", "-capture=logs", "-capture=cluster",
                    "-capture=host")  # fmt: skip
    assert done.status == 0
    assert done.err == "The agent has no pprof to capture; it is left out.\n"
    assert f"Agent Version: '{COMPATIBLE_VERSION}'" in done.out
    assert done.out.endswith("    Saved debug archive: d.tar.gz\n")
    assert stat.S_IMODE((tmp_path / "d.tar.gz").stat().st_mode) == 0o600
    with tarfile.open(tmp_path / "d.tar.gz") as archive:
        names = {name.split("/", 1)[-1] for name in archive.getnames()}
    fixed = {"d", "index.json", "agent.json", "host.json", "cluster.json", "consul.log"}
    assert fixed <= names
    samples = {name for name in names - fixed if name.endswith("/metrics.json")}
    assert len(samples) == 2
    assert [each.name for each in tmp_path.iterdir()] == ["d.tar.gz"]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        pytest.param(["x"], "==> debug: Too many arguments provided, expected 0", id="argument"),
        pytest.param(
            ["-capture=x"], "==> Capture validation failed: target not found: x", id="target"
        ),
        pytest.param(
            ["-duration=9s"],
            "==> Capture validation failed: duration must be longer than 10s",
            id="duration",
        ),
        pytest.param(
            ["-interval=4s"],
            "==> Capture validation failed: interval must be longer than 10s",
            id="interval",
        ),
        pytest.param(
            ["-duration=1m30s", "-interval=2m"],
            "==> Capture validation failed: duration (1m30s) must be longer than interval (2m0s)",
            id="no-interval",
        ),
        pytest.param(
            ["-output=no"],
            "==> Capture validation failed: output directory already exists: no",
            id="already",
        ),
        pytest.param(["-output=no/file/x"], "Error writing debug files", id="place"),
    ],
)
def test_debug_refusals(
    registry: RunCommand, tmp_path: Path, words: list[str], message: str
) -> None:
    (tmp_path / "no").write_text("a file where a directory is wanted")
    done = registry("debug", *words)
    assert done.status == 1
    assert done.err.startswith(message)
