"""Every command that writes says so if its answer is lost, and tells how to find out."""

import http.client
import json
import signal
import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from registry import errors
from registry.agent.caller import Caller
from registry.cli.table import COMMANDS, load, longest_name
from registry.client import Client, Settings
from registry.testing.agent_thread import agent_thread
from registry.testing.command_line import command_process
from registry.testing.process import wait_until

KEY = "MDEyMzQ1Njc4OWFiY2RlZg=="
ID = "11111111-2222-4333-8444-555555555555"
METHOD = "-name=m -type=jwt -config=@method.json"

#: Command -> arguments with which it gets as far as its write.
WRITES = {
    "acl auth-method create": METHOD,
    "acl auth-method delete": "-name=m",
    "acl auth-method update": "-name=m -description=x",
    "acl binding-rule create": "-method=m -bind-type=role -bind-name=r",
    "acl binding-rule delete": f"-id={ID}",
    "acl binding-rule update": "-id={rule} -description=x",
    "acl bootstrap": "",
    "acl policy create": "-name=p2",
    "acl policy delete": "-name=p",
    "acl policy update": "-name=p -description=x",
    "acl role create": "-name=r2 -policy-name=p",
    "acl role delete": "-name=r",
    "acl role update": "-id={role} -description=x",
    "acl set-agent-token": "default x",
    "acl token clone": f"-accessor-id={ID}",
    "acl token create": "-policy-name=p",
    "acl token delete": f"-accessor-id={ID}",
    "acl token update": f"-accessor-id={ID} -description=x",
    "config delete": "-kind=service-defaults -name=web",
    "config write": "entry.json",
    "drain": "web",
    "event": "-name=deploy",
    "exec": "true",
    "force-leave": "other",
    "join": "127.0.0.1:1",
    "keyring": f"-install={KEY}",
    "kv delete": "config/a",
    "kv import": "@keys.json",
    "kv purge": "config/a",
    "kv put": "-cas -modify-index=1 config/a 1",
    "kv rollback": "config/a 1s",
    "leave": "",
    "lock": "locks/a true",
    "login": "-method=m -bearer-token-file=entry.json -token-sink-file=sink",
    "logout": "",
    "maint": "-enable",
    "operator autopilot set-config": "-min-quorum=1",
    "operator finish-upgrade": "",
    "operator migrate": "-to=etcd",
    "operator raft remove-peer": f"-id={ID}",
    "operator raft transfer-leader": "",
    "operator take-over": "",
    "release apply": "-m=why -repository=files files",
    "release approve": "1",
    "release pause": "rolling",
    "release promote": "rolling",
    "release purge": "1",
    "release remove": "files",
    "release resume": "-force held",
    "release rollback": "web",
    "release set": "-m=why web a=5",
    "release unset": "-m=why web b",
    "reload": "",
    "services deregister": "-id=web",
    "services register": "-name=web",
    "snapshot restore": "state.snap",
    "undrain": "web",
    "weight": "web -set=2",
}
#: They repeat their writes until they succeed, or continue from a record of their progress.
REPEATING = ("acl token ensure", "appconfig ", "init", "rotate ")
#: The last words of the commands that write nothing to an agent.
READING = """
    check compare datacenters debug decode diff explain export get get-config health history info
    inspect instances list list-peers members monitor nodes ok-to-stop plan preview read rtt save
    services show state status suggest template timeline translate-rules wait watch watches why
""".split()  # noqa: SIM905 - easier to read than a list


def test_every_command_is_classified():
    others = {"release import", "release init"}
    writing = {
        name
        for name in COMMANDS.keys() - others
        if load(name).http and name.split()[-1] not in READING and not name.startswith(REPEATING)
    }
    assert writing == WRITES.keys()


@pytest.mark.parametrize("name", COMMANDS)
def test_the_command_that_shows_a_write_exists(name):
    assert longest_name(load(name).shown_by.split(), COMMANDS)
    assert not (load(name).is_read and name in WRITES)


class Proxy(ThreadingHTTPServer):
    """Passes questions on to the agent. It calls `on_write` in place of answering a write.

    The write itself is not passed on: a command cannot tell, and all tests share one state.
    """

    def __init__(self, target, on_write):
        class Handler(BaseHTTPRequestHandler):
            def handle_any(self):
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                is_question = "dry-run" in self.path or "/release/plan" in self.path
                if self.command != "GET" and not is_question:
                    return on_write(self)
                connection = http.client.HTTPConnection(target)
                connection.request(self.command, self.path, body, {"X-Consul-Token": "root"})
                answer = connection.getresponse()
                self.send_response(answer.status)
                for name, value in answer.getheaders():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(answer.read())
                return connection.close()

            do_GET = do_PUT = do_POST = do_DELETE = handle_any

            def log_message(self, *_):
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        self.http_address = f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.01,)).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


def hang_up(handler):
    handler.close_connection = True


def answer_with(status, text):
    def answer(handler):
        handler.send_response(status)
        handler.send_header("Content-Length", str(len(text)))
        handler.end_headers()
        handler.wfile.write(text)
        with suppress(OSError):  # closing with unread data would reset the connection
            handler.connection.shutdown(socket.SHUT_WR)
            handler.rfile.read()

    return answer


@pytest.fixture(scope="module")
def world():
    acl = {"enabled": True, "tokens": {"master": "root", "agent": "root"}}
    with agent_thread(config={"acl": acl}) as agent:
        client = Client(Settings(agent.http_address, token="root"))

        def put(path, **body):
            return client.put(f"/v1/{path}", json_body=body).json()

        put("acl/policy", Name="p")
        put("acl/token", AccessorID=ID, Policies=[{"Name": "p"}])
        role = put("acl/role", Name="r")
        config = {"JWKSURL": "http://127.0.0.1:1/keys"}
        put("acl/auth-method", Name="m", Type="jwt", Config=config)
        rule = put("acl/binding-rule", AuthMethod="m", BindType="role", BindName="r")
        for value in "12":
            for repository, app in (("files", "web"), ("other", "held"), ("third", "rolling")):
                files = {f"{app}/default.yaml": f"a: {value}"}
                put("release/apply", Repository=repository, Files=files, Now=True)
        put("release/apply", Rollback={"Application": "held"}, Now=True)
        put("release/apply", Set=[{"Application": "web", "Name": "b", "Value": "1"}], Now=True)
        check = {"TTL": "1h", "Status": "passing"}
        put("agent/service/register", Name="rolling", Check=check)
        wait_until(lambda: client.get("/v1/health/service/rolling").json(), "the instance")
        client.get("/v1/appconfig/rolling", {"instance": "rolling"})
        put("appconfig/rolling/running", Instance="rolling", Follows=True)
        files = {"rolling/default.yaml": "a: 3"}
        put(
            "release/apply",
            Repository="third",
            Files=files,
            Rollout={"Steps": ["1", "all"], "Bake": "1h"},
        )
        ids = {"role": role["ID"], "rule": rule["ID"]}
        snapshot = client.get("/v1/snapshot").body
        yield SimpleNamespace(address=agent.http_address, ids=ids, snapshot=snapshot)


@pytest.fixture
def files(world):
    Path("files/web").mkdir(parents=True)
    Path("files/web/default.yaml").write_text("a: 3")
    Path("method.json").write_text("{}")
    Path("entry.json").write_text(json.dumps({"Kind": "service-defaults", "Name": "web"}))
    Path("keys.json").write_text(json.dumps([{"key": "a", "value": "MQ=="}]))
    Path("state.snap").write_bytes(world.snapshot)


@pytest.mark.parametrize("on_write", [hang_up, answer_with(504, b"timeout")], ids=["closed", "504"])
@pytest.mark.parametrize("name", WRITES)
@pytest.mark.usefixtures("files")
def test_a_lost_answer_is_called_unknown(cli, world, name, on_write):
    with Proxy(world.address, on_write) as proxy:
        words = WRITES[name].format(**world.ids).split()
        done = cli(*name.split(), f"-http-addr={proxy.http_address}", *words)
    assert done.status == 1
    assert "the change may have been made" in done.err
    assert f"check with `registry {load(name).shown_by}`" in done.err
    for claim in ("failed", "did not", "nothing was"):
        assert claim not in done.err.lower()


@pytest.mark.parametrize(
    ("error", "is_unknown"),
    [
        (errors.OutcomeUnknown("outcome unknown: the leader was lost"), True),
        (errors.NoLeader(), False),
        (errors.PermissionDenied(), False),
    ],
)
def test_only_a_refusal_is_called_a_failure(cli, world, monkeypatch, error, is_unknown):
    monkeypatch.setattr(Caller, "write", Mock(side_effect=error))
    done = cli("kv", "put", f"-http-addr={world.address}", "a", "1")
    assert ("may have been made" in done.err, "Failed" in done.err) == (is_unknown, not is_unknown)


def test_a_write_that_was_never_sent_has_failed(cli):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        done = cli("kv", "put", f"-http-addr=127.0.0.1:{unused.getsockname()[1]}", "a", "1")
    assert done.err.startswith("Error! Failed writing data")
    assert "may have" not in done.err


def test_ctrl_c_during_a_write_says_that_it_may_have_happened(world):
    arrived = threading.Event()

    def keep_waiting(handler):
        arrived.set()
        handler.rfile.read()

    with (
        Proxy(world.address, keep_waiting) as proxy,
        command_process(proxy, "kv", "put", "a", "1") as process,
    ):
        assert arrived.wait(60)
        process.send_signal(signal.SIGINT)
        _, printed = process.communicate(timeout=60)
    assert process.returncode == 130
    assert "may have been made; check with `registry kv get`" in printed
