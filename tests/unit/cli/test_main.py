"""The command line as a whole: help, exit statuses, flags and unusual output streams."""

import argparse
import os
import pty
import signal
import socket
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from registry import __version__
from registry.cli.commands import plugins
from registry.cli.main import main
from registry.cli.table import COMMANDS, GROUPS, load
from registry.hooks import CliCommand
from registry.testing.command_line import RunCommand, Stub
from registry.testing.process import AgentProcess, wait_until

PROGRAM = [sys.executable, "-m", "registry"]

#: Modules that `kv get` does not need, and that would take most of its time.
HEAVY_MODULES = (
    "asyncio",
    "cryptography",
    "dataclasses",
    "httpx",
    "importlib.metadata",
    "inspect",
    "lark",
    "logging",
    "msgspec",
    "multiprocessing",
    "pluggy",
    "registry.agent",
    "registry.hooks",
    "registry.plugins",
    "rocksdict",
    "subprocess",
    "uvicorn",
    "uvloop",
)

CLIENT_FLAGS = {
    "http-addr", "token", "token-file", "ca-file", "ca-path", "client-cert", "client-key",
    "tls-server-name",
}  # fmt: skip
TERMS = "bake grace now steps timeout"
OF_DIRECTORY = f"force app format prune repository take-over {TERMS}"
SIDECAR_FLAGS = (
    "address cache cache-any-agent cache-dir check command-timeout file flat format health "
    "health-interval "
    "instance mode node out port profile register reload settle wait service expand "
    "dir env-separator subtree"
)
SERVER_FLAGS = CLIENT_FLAGS | {"datacenter", "stale", "namespace", "partition"}

#: Command -> its own flags, and the common flags, as existing scripts use them.
FLAGS: dict[str, tuple[str, set[str]]] = {
    "acl auth-method create": (
        "config description display-name format kubernetes-ca-cert kubernetes-host"
        " kubernetes-service-account-jwt max-token-ttl meta name token-locality token-name-format"
        " type",
        SERVER_FLAGS,
    ),
    "acl auth-method delete": ("name", SERVER_FLAGS),
    "acl auth-method list": ("format meta", SERVER_FLAGS),
    "acl auth-method read": ("format meta name", SERVER_FLAGS),
    "acl auth-method update": (
        "config description display-name format kubernetes-ca-cert kubernetes-host"
        " kubernetes-service-account-jwt max-token-ttl meta name no-merge token-locality"
        " token-name-format",
        SERVER_FLAGS,
    ),
    "acl binding-rule create": (
        "bind-name bind-type bind-vars description format meta method selector",
        SERVER_FLAGS,
    ),
    "acl binding-rule delete": ("id", SERVER_FLAGS),
    "acl binding-rule list": ("format meta method", SERVER_FLAGS),
    "acl binding-rule read": ("format id meta", SERVER_FLAGS),
    "acl binding-rule update": (
        "bind-name bind-type bind-vars description format id meta no-merge selector",
        SERVER_FLAGS,
    ),
    "acl bootstrap": ("format", SERVER_FLAGS),
    "acl explain": ("accessor format rules", SERVER_FLAGS),
    "acl policy create": (
        "description format from-token meta name rules token-secret valid-datacenter",
        SERVER_FLAGS,
    ),
    "acl policy delete": ("id name", SERVER_FLAGS),
    "acl policy list": ("format meta", SERVER_FLAGS),
    "acl policy read": ("format id meta name", SERVER_FLAGS),
    "acl policy update": (
        "description format id meta name no-merge rules valid-datacenter",
        SERVER_FLAGS,
    ),
    "acl role create": (
        "description format meta name node-identity policy-id policy-name service-identity"
        " templated-policy templated-policy-file var",
        SERVER_FLAGS,
    ),
    "acl role delete": ("id name", SERVER_FLAGS),
    "acl role list": ("format meta", SERVER_FLAGS),
    "acl role read": ("format id meta name", SERVER_FLAGS),
    "acl role update": (
        "append-templated-policy append-templated-policy-file description format id meta name"
        " no-merge node-identity policy-id policy-name replace-templated-policy"
        " replace-templated-policy-file service-identity var",
        SERVER_FLAGS,
    ),
    "acl set-agent-token": ("", SERVER_FLAGS),
    "acl suggest": ("accessor format", SERVER_FLAGS),
    "acl templated-policy list": ("format", SERVER_FLAGS),
    "acl templated-policy preview": ("file format name var", SERVER_FLAGS),
    "acl templated-policy read": ("format meta name", SERVER_FLAGS),
    "acl token clone": ("accessor-id description format id", SERVER_FLAGS),
    "acl token create": (
        "accessor description expires-ttl format local meta name node-identity policy-id"
        " policy-name role-id role-name secret service-identity templated-policy"
        " templated-policy-file var",
        SERVER_FLAGS,
    ),
    "acl token delete": ("accessor-id id", SERVER_FLAGS),
    "acl token ensure": ("dry-run format grace wait watch", SERVER_FLAGS),
    "acl token list": ("format meta", SERVER_FLAGS),
    "acl token read": ("accessor-id expanded format id meta self", SERVER_FLAGS),
    "acl token update": (
        "accessor-id append-node-identity append-policy-id append-policy-name append-role-id"
        " append-role-name append-service-identity append-templated-policy"
        " append-templated-policy-file description format id merge-node-identities merge-policies"
        " merge-roles merge-service-identities meta name node-identity policy-id policy-name"
        " replace-templated-policy replace-templated-policy-file role-id role-name"
        " service-identity upgrade-legacy var",
        SERVER_FLAGS,
    ),
    "acl translate-rules": ("token-accessor token-secret", SERVER_FLAGS),
    "appconfig exec": (
        f"{SIDECAR_FLAGS} drain env env-prefix grace once pristine reload-signal stop-signal",
        SERVER_FLAGS,
    ),
    "appconfig render": (
        f"{SIDECAR_FLAGS} follow masked origins report",
        SERVER_FLAGS,
    ),
    "catalog datacenters": ("format", SERVER_FLAGS),
    "catalog nodes": ("detailed filter format near node-meta peer service", SERVER_FLAGS),
    "catalog services": ("format node node-meta peer tags", SERVER_FLAGS),
    "config delete": ("cas filename kind modify-index name", SERVER_FLAGS),
    "config list": ("filter format kind", SERVER_FLAGS),
    "config read": ("kind name", SERVER_FLAGS),
    "config write": ("cas modify-index", SERVER_FLAGS),
    "debug": ("archive capture duration interval output since", CLIENT_FLAGS),
    "docs": ("format", set()),
    "event": ("name node service tag", CLIENT_FLAGS),
    "exec": ("node prefix service shell tag verbose wait wait-repl", SERVER_FLAGS),
    "force-leave": ("partition prune wan", CLIENT_FLAGS),
    "health": ("format", SERVER_FLAGS),
    "info": ("format", CLIENT_FLAGS),
    "init": ("add client create-tokens datacenter dir force primary remove revive server user wait",
        set()),
    "join": ("partition wan", CLIENT_FLAGS),
    "keygen": ("", set()),
    "keyring": ("format install list list-primary local-only relay-factor remove use",
                CLIENT_FLAGS),
    "kv delete": ("all cas exact modify-index reason recurse", SERVER_FLAGS),
    "kv export": ("exact partial snapshot", SERVER_FLAGS),
    "kv get": ("base64 detailed exact format keys recurse separator", SERVER_FLAGS),
    "kv history": ("at exact format limit recurse since until", SERVER_FLAGS),
    "kv import": ("prefix", SERVER_FLAGS),
    "kv purge": ("exact reason recurse", SERVER_FLAGS),
    "kv put": ("acquire base64 cas flags modify-index reason release session", SERVER_FLAGS),
    "kv rollback": ("dry-run exact format partial reason recurse", SERVER_FLAGS),
    "leave": ("restart", CLIENT_FLAGS),
    "lock": ("child-exit-code monitor-retry n name pass-stdin shell timeout try verbose",
             SERVER_FLAGS),
    "login": ("bearer-token-file meta method oidc-callback-listen-addr token-sink-file type",
              SERVER_FLAGS),
    "logout": ("", SERVER_FLAGS),
    "maint": ("disable enable format reason service", CLIENT_FLAGS),
    "members": ("detailed filter format partition segment status wan", CLIENT_FLAGS),
    "monitor": ("log-json log-level", CLIENT_FLAGS),
    "operator autopilot get-config": ("format", SERVER_FLAGS),
    "operator autopilot set-config": (
        "cleanup-dead-servers disable-upgrade-migration last-contact-threshold max-trailing-logs"
        " min-quorum redundancy-zone-tag server-stabilization-time upgrade-version-tag",
        SERVER_FLAGS,
    ),
    "operator autopilot state": ("format", SERVER_FLAGS),
    "operator migrate": ("to", SERVER_FLAGS),
    "operator compare": ("format", SERVER_FLAGS),
    "operator finish-upgrade": ("force", SERVER_FLAGS),
    "operator ok-to-stop": ("format", SERVER_FLAGS),
    "operator raft list-peers": ("detailed format", SERVER_FLAGS),
    "operator raft remove-peer": ("address id", SERVER_FLAGS),
    "operator raft transfer-leader": ("id", SERVER_FLAGS),
    "operator take-over": ("force", CLIENT_FLAGS),
    "operator usage instances": ("all-datacenters billable connect format", SERVER_FLAGS),
    "plugins check": ("format", set()),
    "plugins info": ("format", CLIENT_FLAGS),
    "plugins list": ("all format", CLIENT_FLAGS),
    "plugins new": ("dir with", set()),
    "release apply": (f"base detach m {OF_DIRECTORY}", SERVER_FLAGS),
    "release approve": ("app m", SERVER_FLAGS),
    "release check": ("format since", set()),
    "release diff": ("app format", SERVER_FLAGS),
    "release export": ("app", SERVER_FLAGS),
    "release import": ("files", SERVER_FLAGS),
    "release init": ("framework", SERVER_FLAGS),
    "release list": ("app format", SERVER_FLAGS),
    "release pause": ("m", SERVER_FLAGS),
    "release plan": (OF_DIRECTORY, SERVER_FLAGS),
    "release promote": ("m release", SERVER_FLAGS),
    "release purge": ("m", SERVER_FLAGS),
    "release remove": ("force format m", SERVER_FLAGS),
    "release resume": ("detach force m", SERVER_FLAGS),
    "release rollback": ("detach format m now release to", SERVER_FLAGS),
    "release set": (f"format m profile secret json keep-own force detach {TERMS}", SERVER_FLAGS),
    "release show": ("app format", SERVER_FLAGS),
    "release status": ("format", SERVER_FLAGS),
    "release unset": (f"format m profile detach {TERMS}", SERVER_FLAGS),
    "release wait": ("app commit format repository timeout", SERVER_FLAGS),
    "reload": ("", CLIENT_FLAGS),
    "rotate certificates": ("deploy dir force wait", set()),
    "rotate ca": ("deploy dir keep-old only-datacenter wait", set()),
    "rotate gossip": ("deploy dir key-file only-datacenter wait", CLIENT_FLAGS),
    "rotate secrets": ("deploy dir reencrypt restore-key wait", CLIENT_FLAGS),
    "rtt": ("partition wan", CLIENT_FLAGS),
    "services deregister": ("id", SERVER_FLAGS),
    "services register": ("address id kind meta name port socket tag tagged-address", SERVER_FLAGS),
    "snapshot decode": ("", set()),
    "snapshot inspect": ("format kvdepth kvdetails kvfilter", set()),
    "snapshot restore": ("allow-low-disk allow-missing-keys", SERVER_FLAGS),
    "snapshot save": ("append-filename consul-version", SERVER_FLAGS),
    "status": ("all format", CLIENT_FLAGS),
    "template": (
        "check command-timeout datacenter dry-run mode once reload settle",
        CLIENT_FLAGS,
    ),
    "timeline": ("follow format kind limit node prefix service since until", SERVER_FLAGS),
    "tls ca create": ("additional-name-constraint cluster-id common-name days domain "
                      "name-constraint", set()),
    "tls cert create": ("additional-dnsname additional-ipaddress ca cli client days dc domain key "
                        "node server", set()),
    "validate": ("config-format format plugin-dir quiet schema strict", set()),
    "version": ("format", set()),
    "watch": ("app filter key name passingonly prefix profile service shell state stream tag "
              "topic type",
              SERVER_FLAGS),
    "watches": ("format", CLIENT_FLAGS),
    "why": ("all format tag", SERVER_FLAGS),
    "drain": ("id node zone reason ttl force format", SERVER_FLAGS),
    "undrain": ("id node zone reason", SERVER_FLAGS),
    "weight": ("id node zone reason set reset format", SERVER_FLAGS),
}  # fmt: skip


@pytest.mark.parametrize("name", COMMANDS)
def test_the_flags_of_each_command(name: str) -> None:
    if name == "agent":
        return  # it parses its own flags: tests/unit/config/test_flags.py
    own, common = FLAGS[name]
    command = load(name)
    assert {flag.name for flag in command.all_flags} == {*own.split()} | common
    assert command.name == name
    assert all(flag.help for flag in command.all_flags)


@pytest.mark.parametrize("name", [*COMMANDS, *GROUPS])
def test_help(cli: RunCommand, name: str) -> None:
    shown = cli("help", *name.split())
    assert (shown.status, shown.err) == (0, "")
    assert shown.out.startswith(f"Usage: registry {name} ")
    assert max(map(len, shown.out.splitlines())) <= 100
    for spelling in ("-h", "-help", "--help"):
        assert cli(*name.split(), spelling) == shown
    if name in COMMANDS and name != "agent":
        listed = {line.split("=")[0] for line in shown.out.splitlines() if line.startswith("  -")}
        flags = {flag.name for flag in load(name).all_flags} - {"namespace"}
        assert listed == {f"  -{flag}" for flag in flags}


@pytest.mark.parametrize("words", [["help"], ["-h"], ["-help"], ["--help"]], ids=str)
def test_the_overview_lists_all_commands(cli: RunCommand, words: list[str]) -> None:
    shown = cli(*words)
    assert (shown.status, shown.err) == (0, "")
    named = {line.split()[0] for line in shown.out.splitlines() if line.startswith("    ")}
    assert {name.split()[0] for name in [*COMMANDS, *GROUPS]} <= named


@pytest.mark.parametrize(
    ("words", "status", "message"),
    [
        pytest.param([], 127, "Usage: registry [--version]", id="nothing"),
        pytest.param(["nope"], 127, 'There is no command "registry nope";', id="unknown"),
        pytest.param(
            ["help", "nope"], 127, 'There is no command "registry nope";', id="help-of-it"
        ),
        pytest.param(["kv"], 1, "Usage: registry kv <subcommand>", id="group"),
        pytest.param(["kv", "nope"], 1, 'There is no command "registry kv nope";', id="in-group"),
        pytest.param(["operator"], 1, "    raft              Show or change", id="group-of-groups"),
        pytest.param(["operator", "raft"], 1, "    list-peers         List", id="inner-group"),
        pytest.param(
            ["operator", "raft", "x"], 1, 'no command "registry operator raft x";', id="in-inner"
        ),
        pytest.param(["-nope"], 127, 'There is no command "registry -nope";', id="flag-first"),
        pytest.param(
            ["kv", "get", "-nope"], 1, "flag provided but not defined: -nope", id="bad-flag"
        ),
        pytest.param(["kv", "get", "-separator"], 1, "flag needs an argument", id="no-value"),
        pytest.param(["lock", "-n=x", "a", "b"], 1, 'invalid value "x" for flag -n', id="number"),
        pytest.param(["lock", "-try=5", "a", "b"], 1, "for flag -try: use a number", id="duration"),
        pytest.param(["kv", "get", "-keys=x"], 1, 'invalid boolean value "x" for -keys', id="bool"),
        pytest.param(["members", "-stale"], 1, "not defined: -stale", id="not-a-server-command"),
    ],
)
def test_invalid_command_lines(
    cli: RunCommand, words: list[str], status: int, message: str
) -> None:
    done = cli(*words)
    assert (done.status, done.out) == (status, "")
    assert message in done.err


@pytest.mark.parametrize("word", ["version", "-v", "-version", "--version"])
def test_version(cli: RunCommand, word: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert cli(word).out == f"registry v{__version__}\nCompatible with the API of Consul v1.8.4\n"
    monkeypatch.setattr(sys, "argv", ["/bin/consul"])
    done = cli(word)
    assert done.status == 0
    first, second, third = done.out.splitlines()
    assert first.startswith("Consul v1.")
    assert second == f"Revision registry-{__version__}"
    assert third == (
        "Protocol 2 spoken by default, understands 2 to 3 (agent will automatically use "
        "protocol >2 when speaking to compatible agents)"
    )


@pytest.mark.parametrize(
    "words",
    [
        pytest.param(["kv", "get", "-http-addr", "ADDRESS", "a"], id="separate"),
        pytest.param(["kv", "get", "--http-addr=ADDRESS", "a"], id="two-dashes"),
        pytest.param(["members", "-http-addr=ADDRESS"], id="client-command"),
        pytest.param(["snapshot", "save", "-http-addr=ADDRESS", "f"], id="stream"),
        pytest.param(["lock", "-http-addr=ADDRESS", "a", "b"], id="lock"),
        pytest.param(["exec", "-http-addr=ADDRESS", "a"], id="exec"),
        pytest.param(["rtt", "-http-addr=ADDRESS", "a"], id="rtt"),
        pytest.param(["watch", "-http-addr=ADDRESS", "-type=nodes", "true"], id="watch"),
        pytest.param(["debug", "-http-addr=ADDRESS"], id="debug"),
        pytest.param(["monitor", "-http-addr=ADDRESS"], id="monitor"),
        pytest.param(["operator", "raft", "list-peers", "-http-addr=ADDRESS"], id="operator"),
        pytest.param(["plugins", "info", "-http-addr=ADDRESS", "x"], id="plugins"),
    ],
)
def test_an_agent_that_is_not_running(cli: RunCommand, words: list[str], tmp_path: Path) -> None:
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))  # does not listen
        address = f"127.0.0.1:{held.getsockname()[1]}"
        done = cli(*(word.replace("ADDRESS", address) for word in words))
    assert (done.status, done.out) == (1, "")
    assert f"dial tcp {address}: connect: connection refused" in done.err
    assert "Traceback" not in done.err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("address", "message"),
    [
        pytest.param(
            "ftp://a:1",
            "Error connecting to registry agent: Unknown protocol scheme: ftp\n",
            id="scheme",
        ),
        pytest.param("http://", "invalid agent address", id="no-host"),
        pytest.param("a:70000", "check its host and port", id="port-range"),
        pytest.param("a:b", "invalid agent address: http://a:b", id="port-text"),
        pytest.param(
            "unix:///no/such.sock", "dial unix /no/such.sock: connect: no such", id="unix"
        ),
        pytest.param("no-such-host.invalid:1", "no-such-host.invalid", id="name"),
    ],
)
def test_a_bad_address(cli: RunCommand, address: str, message: str) -> None:
    done = cli("kv", "get", f"-http-addr={address}", "a")
    assert (done.status, done.out) == (1, "")
    assert message in done.err


def test_a_server_that_is_not_an_agent(cli: RunCommand, stub: Stub) -> None:
    stub.answer("GET /v1/agent/members", b"<html>welcome</html>")
    done = cli("members")
    assert (done.status, done.out) == (1, "")
    assert "the answer is not JSON" in done.err


@pytest.mark.parametrize(
    ("words", "environment", "path"),
    [
        pytest.param(["-datacenter=dc2"], {}, "/v1/kv/a?dc=dc2", id="datacenter"),
        pytest.param(["-stale"], {}, "/v1/kv/a?stale=", id="stale"),
        pytest.param(["-namespace=x"], {}, "/v1/kv/a?ns=x", id="namespace"),
    ],
)
def test_common_flags(
    cli: RunCommand, stub: Stub, words: list[str], environment: dict[str, str], path: str
) -> None:
    assert cli("kv", "get", *words, "a").status == 1
    [request] = stub.requests
    assert request.path == path


@pytest.mark.parametrize(
    ("words", "message"),
    [
        pytest.param(["kv", "get"], "Error connecting to registry agent", id="any"),
        pytest.param(["config", "list", "-kind=x"], "Error connect to registry agent", id="config"),
        pytest.param(
            ["operator", "raft", "list-peers"], "Error initializing client", id="operator"
        ),
    ],
)
def test_a_client_that_cannot_be_created(cli: RunCommand, words: list[str], message: str) -> None:
    done = cli(*words, "-token-file=none", *(["a"] if words[0] == "kv" else []))
    reason = "Error loading token file: open none: no such file or directory"
    assert done == (1, "", f"{message}: {reason}\n")


@pytest.mark.parametrize(
    "words",
    [
        pytest.param(["lock", "-n=1", "a", "b"], id="lock"),
        pytest.param(["event", "-name=a"], id="event"),
        pytest.param(["watch", "-type=nodes"], id="watch"),
        pytest.param(["maint"], id="maint"),
        pytest.param(["maint", "-enable"], id="maint-on"),
        pytest.param(["exec", "a"], id="exec"),
    ],
)
def test_some_commands_first_check_the_agent(cli: RunCommand, stub: Stub, words: list[str]) -> None:
    stub.answer("GET /v1/agent/self", b"no", status=500)
    done = cli(*words)
    assert done == (1, "", "Error querying registry agent: Unexpected response code: 500 (no)\n")
    assert [request.path for request in stub.requests] == ["/v1/agent/self"]


def test_a_help_flag_after_arguments(cli: RunCommand) -> None:
    shown = cli("kv", "get", "-h")
    assert cli("kv", "get", "a", "-h") == cli("kv", "get", "-keys", "a", "--help") == shown
    assert cli("kv", "get", "--", "a", "-h").err == "Too many arguments (expected 1, got 2)\n"


def test_a_help_flag_in_a_program_belongs_to_the_program(registry: RunCommand) -> None:
    assert registry("lock", "help", "echo", "-h") == (0, "-h\n", "")


@pytest.mark.parametrize("words", [["kv", "get", "a"], ["kv"]], ids=" ".join)
def test_flags_before_the_command(cli: RunCommand, words: list[str]) -> None:
    done = cli("-http-addr=x", *words)
    assert (done.status, done.out) == (1, "")
    meant = f"registry {' '.join(words[:2])} -http-addr"
    assert done.err == f"Flags belong after the command; did you mean {meant}?\n"
    assert cli("-http-addr", "x", *words) == done
    assert cli("-http-addr=x", "-h", *words) == cli("-h", *words) == cli(*words[:2], "-h")


@pytest.mark.parametrize("name", COMMANDS)
def test_a_wrong_flag_gets_one_line(cli: RunCommand, name: str) -> None:
    done = cli(*name.split(), "-zzz")
    line = f"flag provided but not defined: -zzz; see registry {name} -h\n"
    assert (done.status, done.out, done.err.removeprefix("==> ")) == (1, "", line)


@pytest.mark.parametrize(
    ("words", "suggestion"),
    [
        ("kv get -recurs", "did you mean -recurse?"),
        ("agent -sever", "did you mean -server?"),
        ("agent server", "see registry agent -h"),
        ("members -wan=x", "see registry members -h"),
        ("lock -n", "see registry lock -h"),
        ("memebrs", "did you mean registry members?"),
        ("kv gte a", "did you mean registry kv get?"),
        ("operator list-peers", "did you mean registry operator raft list-peers?"),
        ("--verison", "did you mean registry -version?"),
        ("zzz", "see registry -h"),
        ("kv zzz", "see registry kv -h"),
        ("shelf cuont", "did you mean registry shelf count?"),
        ("shefl count", "did you mean registry shelf?"),
        ("shelf count -rwo=1", "did you mean -row?"),
        ("shelf count -row=x", "see registry shelf count -h"),
        ("shelf count", "see registry shelf count -h"),
    ],
)
def test_a_mistake_gets_one_line_with_a_suggestion(
    cli: RunCommand, monkeypatch: pytest.MonkeyPatch, words: str, suggestion: str
) -> None:
    def configure(parser: argparse.ArgumentParser) -> None:
        parser.add_argument("-row", "--row", type=int, required=True)

    of_plugin = CliCommand(name="shelf count", help="", configure=configure, run=lambda _: 0)
    monkeypatch.setattr(plugins, "cli_commands", lambda: {of_plugin.name: of_plugin})
    done = cli(*words.split())
    [line] = done.err.splitlines()
    assert (bool(done.status), done.out, line.rpartition("; ")[2]) == (True, "", suggestion)


@pytest.mark.parametrize("words", ["from-consul check", "to-consul run -h", "help to-consul"])
def test_a_command_of_another_package_names_that_package(cli: RunCommand, words: str) -> None:
    done = cli(*words.split())
    [line] = done.err.splitlines()
    assert (done.status, "registry-consul-move" in line) == (127, True)


def test_flags_after_arguments_are_arguments(registry: RunCommand) -> None:
    assert registry("kv", "get", "a", "-keys").err.startswith("-keys must come before the arg")


def test_arguments_that_are_not_utf8_keep_their_bytes(agent: AgentProcess) -> None:
    program = [*PROGRAM, "kv"]
    environment = {**os.environ, "REGISTRY_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}"}
    put: list[str | bytes] = [*program, "put", b"raw-\xff", b"\xfe\xff"]
    done = subprocess.run(put, env=environment, capture_output=True, check=False)
    assert done.stdout == b"Success! Data written to: raw-\xff\n"
    got = subprocess.run(
        [*program, "get", b"raw-\xff"], env=environment, capture_output=True, check=False
    )
    assert got.stdout == b"\xfe\xff\n"


def test_output_is_utf8_in_every_locale(agent: AgentProcess) -> None:
    agent.client.kv_put("umlaut/\u00e4\u65e5", b"x")
    environment = {
        **os.environ,
        "REGISTRY_HTTP_ADDR": f"127.0.0.1:{agent.ports['http']}",
        "PYTHONIOENCODING": "ascii",
    }
    command = [*PROGRAM, "kv", "get", "-keys", "-separator=", "umlaut/"]
    done = subprocess.run(command, env=environment, capture_output=True, check=False)
    assert done.stdout == "umlaut/\u00e4\u65e5\n".encode()


def test_kv_get_imports_few_modules(agent: AgentProcess) -> None:
    agent.client.kv_put("lean", b"value")
    code = (
        "import sys\nfrom registry.cli.main import main\n"
        f"status = main(['kv', 'get', '-http-addr=127.0.0.1:{agent.ports['http']}', 'lean'])\n"
        f"print(status, [name for name in {HEAVY_MODULES!r} if name in sys.modules])"
    )
    # -S: modules that the environment imports by itself do not count.
    root = Path(__file__).resolve().parents[3]
    command = [sys.executable, "-S", "-c", code]
    environment = {**os.environ, "PYTHONPATH": str(root)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("value\n0 []\n", "")


@pytest.mark.parametrize("words", ["kv put key - <&-", "version >&-"])
def test_using_a_closed_stream_is_an_error(agent: AgentProcess, words: str) -> None:
    command = f'REGISTRY_HTTP_ADDR={agent.http_address} "$0" -m registry {words}'
    done = subprocess.run(["sh", "-c", command, sys.executable], capture_output=True, text=True)
    [line] = done.stderr.splitlines()
    assert done.returncode == 1
    assert "Bad file descriptor" in line


def test_a_closed_pipe_causes_no_message(agent: AgentProcess) -> None:
    for number in range(8):
        agent.client.kv_put(f"pipe/{number}", b"x" * 100_000)
    command = [
        *PROGRAM, "kv", "get", f"-http-addr=127.0.0.1:{agent.ports['http']}", "-recurse", "pipe/",
    ]  # fmt: skip
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.read(5) == b"pipe/"
        process.stdout.close()
        assert process.stderr.read() == b""
    assert process.returncode == 1


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="no /dev/full here")
def test_a_full_disk_is_reported() -> None:
    with open("/dev/full", "wb") as full:
        command = [*PROGRAM, "keygen"]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, check=False)
    assert (done.returncode, done.stderr) == (1, b"Error: No space left on device\n")


@pytest.mark.parametrize(
    ("environment", "message"),
    [
        pytest.param({}, b"\x1b[31mError! Missing KEY argument\x1b[0m\r\n", id="terminal"),
        pytest.param({"NO_COLOR": "1"}, b"Error! Missing KEY argument\r\n", id="no-color"),
    ],
)
def test_errors_are_red_on_a_terminal(environment: dict[str, str], message: bytes) -> None:
    ours, theirs = pty.openpty()
    plain = {name: value for name, value in os.environ.items() if name != "NO_COLOR"}
    try:
        command = [*PROGRAM, "kv", "get"]
        subprocess.run(command, stderr=theirs, check=False, env={**plain, **environment})
        assert os.read(ours, 1000) == message
    finally:
        os.close(ours)
        os.close(theirs)


def test_no_colours_in_a_pipe(cli: RunCommand) -> None:
    assert cli("kv", "get").err == "Error! Missing KEY argument\n"


def test_an_interrupt_causes_no_traceback() -> None:
    command = [*PROGRAM, "kv", "put", "a", "-"]
    with subprocess.Popen(
        [sys.executable, "-c", _ANNOUNCED, *command[1:]],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline() == b"reading\n"
        # Python does not notice a signal that arrives just before it enters a blocking call.
        state = psutil.Process(process.pid).status
        if sys.platform == "linux":  # macOS reports a waiting process as running
            wait_until(lambda: state() == psutil.STATUS_SLEEPING, "the read blocks")
        process.send_signal(signal.SIGINT)
        assert process.stderr.read() == b""
    assert process.returncode == 130


#: `registry kv put a -`, which reports when it reads its input.
_ANNOUNCED = """
import io, sys
from registry.cli.main import main

class Input(io.BytesIO):
    def read(self, size=-1):
        print("reading", flush=True)
        return sys.__stdin__.buffer.read(size)

sys.stdin = io.TextIOWrapper(Input())
sys.exit(main(["kv", "put", "a", "-"]))
"""


#: `registry`, which gets Ctrl-C when it calls the function that its first argument names.
_INTERRUPTED_IN = """
import sys
from registry.__main__ import main

def interrupt(frame, event, argument):
    if frame.f_code.co_qualname == function:
        raise KeyboardInterrupt

function = sys.argv.pop(1)
sys.settrace(interrupt)
sys.exit(main())
"""


@pytest.mark.parametrize("function", ["HTTPResponse.__init__", "SocketIO.__init__"])
def test_ctrl_c_in_a_constructor_prints_no_traceback(agent: AgentProcess, function: str) -> None:
    python = [sys.executable, "-Wignore", "-c", _INTERRUPTED_IN]
    words = [function, "monitor", f"-http-addr={agent.http_address}"]
    done = subprocess.run([*python, *words], capture_output=True, timeout=30, check=False)
    assert (done.returncode, done.stderr) == (0, b"")


def test_completion_has_priority_over_commands(
    monkeypatch: pytest.MonkeyPatch, cli: RunCommand
) -> None:
    monkeypatch.setenv("COMP_LINE", "registry kv g")
    assert cli() == (0, "get\n", "")


def test_main_reads_the_process_arguments(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "argv", ["registry", "version"])
    assert main() == 0
    assert "Consul v" in capfd.readouterr().out


def test_a_refused_connection_names_the_flag_for_the_address(cli: RunCommand, stub: Stub) -> None:
    (line,) = cli("members", "-http-addr=127.0.0.1:1").err.splitlines()
    assert "connection refused; start the agent, or ask any running agent with -http-addr" in line
    stub.answer("GET /v1/agent/members", b"{")
    assert "-http-addr or" not in cli("members").err


@pytest.mark.parametrize(
    ("line", "order"),
    [
        ("kv put k -http-addr=secret:8500", "kv put -http-addr=... KEY [DATA]"),
        ("kv put k --token secret", "kv put -token=... KEY [DATA]"),
        ("kv put k -flags=secret -- v", "kv put -flags=... KEY [DATA]"),
        ("kv put -reason -- k -token=secret", "kv put -token=... KEY [DATA]"),
        ("kv put k -release", "kv put -release KEY [DATA]"),
        ("acl set-agent-token agent -token=secret", "acl set-agent-token -token=... TYPE TOKEN"),
        ("join a -token=secret", "join -token=... address ..."),
        ("lock a -token=secret true", "lock -token=... prefix child..."),
    ],
)
def test_a_flag_in_the_place_of_data_is_refused(
    cli: RunCommand, stub: Stub, line: str, order: str
) -> None:
    done = cli(*line.split())
    assert (done.status, done.out, stub.requests) == (1, "", [])
    assert f"must come before the arguments: registry {order}" in done.err
    assert "secret" not in done.err


@pytest.mark.parametrize(
    "line", ["-- dash -token=x", "dash -- -token=x", "dash -5", "dash -Xmx=1g", "dash --"]
)
def test_data_may_begin_with_a_dash(registry: RunCommand, line: str) -> None:
    assert registry("kv", "put", *line.split()).status == 0
    assert registry("kv", "get", "dash").out == f"{line.split()[-1]}\n"


def test_standard_input_and_the_arguments_of_a_child_are_not_flags(registry: RunCommand) -> None:
    assert registry("kv", "put", "dash", "-", stdin=b"-token=y").status == 0
    assert registry("kv", "get", "dash").out == "-token=y\n"
    assert "-token=z" in registry("lock", "dashes", "echo", "-token=z").out
