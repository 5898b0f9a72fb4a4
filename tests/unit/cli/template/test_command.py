"""`registry template` against a real agent with access control."""

import base64
import signal
import stat
import subprocess
import sys
import uuid
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from registry.cli.template import subscriptions
from registry.cli.template.cache import Cache
from registry.cli.template.queries import Query
from registry.cli.template.template_file import TemplateFile
from registry.client import Client, Settings
from registry.testing.process import AgentProcess, wait_until
from support.agents.services import register_node

ROOT = str(uuid.uuid4())
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": ROOT}}
NODES = 'node_prefix "" { policy = "read" }\n'


def client_of(agent):
    client = Client(Settings(address=agent.http_address, token=ROOT))
    ask = lambda: client.get("/v1/acl/token/self", accept=(200, 403, 500)).status == 200  # noqa: E731
    wait_until(ask, "the management token")
    return client


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    root = tmp_path_factory.mktemp("agent")
    with AgentProcess(root, arguments=("-dev",), config={"acl": ACL}) as agent:
        yield client_of(agent)


@pytest.fixture
def render(cli, client, monkeypatch):
    """Run the command once on the template `t.j2`; the last argument names it."""
    monkeypatch.setenv("REGISTRY_HTTP_ADDR", client.settings.address)
    monkeypatch.setenv("REGISTRY_HTTP_TOKEN", ROOT)

    def run(source, *words):
        Path("t.j2").write_bytes(source if isinstance(source, bytes) else source.encode())
        return cli("template", *(words or ("-dry-run", "t.j2")))

    return run


@contextmanager
def following(client, source, *flags, token=ROOT):
    """Run the command in its own process. It writes `out`, `log`, and a line in `reloads`."""
    Path("t.j2").write_text(source)
    words = [f"-http-addr={client.settings.address}", f"-token={token}", "-settle=20ms"]
    words += ["-reload=echo >>reloads", *flags, "t.j2:out"]
    with open("log", "w") as log:
        process = subprocess.Popen(
            [sys.executable, "-m", "registry", "template", *words], stderr=log
        )
    try:
        yield process
    finally:
        process.terminate()
        assert process.wait(20) == 0
    assert "Traceback" not in text_of("log")


def text_of(name):
    return Path(name).read_text() if Path(name).exists() else None


def becomes(text):
    wait_until(lambda: text_of("out") == text, lambda: f"{text!r}; the log has {text_of('log')}")


def says(text):
    wait_until(lambda: text in text_of("log"), lambda: f"{text!r} in {text_of('log')}")


def token_with(client, rules):
    policy = {"Name": uuid.uuid4().hex, "Rules": rules}
    policy = client.put("/v1/acl/policy", json_body=policy).json()
    token = client.put("/v1/acl/token", json_body={"Policies": [{"ID": policy["ID"]}]}).json()
    return token, policy


def release(cli, app, text):
    (directory := Path(f"config-{app}", app)).mkdir(parents=True, exist_ok=True)
    (directory / "default.yaml").write_text(text)
    (directory / "prod.yaml").write_text("stage: prod")
    done = cli("release", "apply", "-now", "-m=test", f"-repository={app}", f"config-{app}")
    assert done.status == 0, done.err


def test_instances_are_healthy_ordered_and_have_usable_addresses(render, client):
    weights = {"Passing": 5, "Warning": 2}
    register_node(client, "i2", "10.0.0.2", "Web", "warning", Port=80, Weights=weights)
    register_node(client, "i1", "10.0.0.1", "web", Address="::1", Port=81, Tags=["Blue"])
    register_node(client, "i3", "10.0.0.3", "web", "critical", Port=80)
    register_node(client, "i4", "db.example.org", "web", Port=80)
    line = "{% for i in service('WEB'ARGS) %}{{ i.address }} {{ i.ip_endpoint }} {{ i.weight }};"
    for arguments, output in {
        "": "::1 [::1]:81 1;10.0.0.2 10.0.0.2:80 2;db.example.org  1;",
        ", passing_only=true": "::1 [::1]:81 1;db.example.org  1;",
        ", tag='blue'": "::1 [::1]:81 1;",
    }.items():
        assert render(line.replace("ARGS", arguments) + "{% endfor %}").out == output
    assert render("{{ services(tag='blue') | join(attribute='name') | lower }}").out == "web"
    assert "'10.0.0.3'" in render("{{ nodes() | map(attribute='address') }}").out


def test_keys_and_configuration_are_printed_unchanged(render, cli, client):
    client.kv_put("raw/a b", b"x; {y}\n\xff")
    client.kv_put("raw/empty", b"")
    release(cli, "prices", "{price: 19.90, is_on: true, motto: 'a; <b>'}")
    source = "{% set c = config('prices', 'prod') %}{{ c.price }} {{ c.is_on }} {{ c.motto }} "
    source += (
        "{{ c.stage }} {{ prefix('raw/') | join(',') }} {{ key('raw/empty') }}{{ key('raw/a b') }}"
    )
    assert render(source, "-once", "t.j2:out").status == 0
    assert Path("out").read_bytes() == b"19.90 true a; <b> prod a b,empty x; {y}\n\xff"


@pytest.mark.parametrize(
    ("source", "flags", "before", "mode"),
    [
        ("a", (), None, 0o644),
        ("a", (), 0o640, 0o640),
        ("{{ config('modes').a }}", (), 0o644, 0o600),
        ("{{ key('_appconfig/modes/default/-/config.json') }}", (), 0o644, 0o600),
        ("{{ config('modes').a }}", ("-mode=0640",), None, 0o640),
    ],
)
def test_only_the_owner_reads_a_file_with_configuration(render, cli, source, flags, before, mode):
    release(cli, "modes", "a: 1")
    if before:
        Path("out").touch()
        Path("out").chmod(before)
    assert render(source, "-once", *flags, "t.j2:out").status == 0
    assert stat.S_IMODE(Path("out").stat().st_mode) == mode


@pytest.mark.parametrize(
    ("source", "flags", "reason"),
    [
        ("a\n{{ nosuch }}", (), "t.j2:2: 'nosuch' is undefined"),
        ("\n\n{{ key('no/such') }}", (), 't.j2:3: key("no/such"): this key does not exist'),
        ("{{ [key('no/such')] | tojson }}", (), "this key does not exist"),
        ("{{ service(key('no/such')) }}", (), "this key does not exist"),
        ("{{ service('') }}", (), "t.j2:1: expected the name of a service"),
        ("{{ key('/') }}", (), "t.j2:1: expected the name of a key"),
        ("{% for k, v in {}.typo | items %}{% endfor %}", (), "has no attribute 'typo'"),
        ("\n{{ config('nosuch').a }}", (), 't.j2:2: config("nosuch"): '),
        ("{{ {}.items }}", (), 'write ["items"] for a value'),
        ("{% if 1 %} \n{# a #}\n\n{%- endif %}\n{{ no }}", (), "t.j2:5: 'no' is undefined"),
        ("\n\n{{ a ? b }}", (), "t.j2:3: unexpected char"),
        ("\n{% for %}", (), "t.j2:2: Expected an expression"),
        ("{% include '../other' %}", (), "t.j2:1: ../other is not below"),
        ('{{ range service "a" }}{{ .Port }}{{ end }}', (), "the syntax is Jinja's, as in"),
        ("{{ nodes()[0].Name }}", (), "has no attribute 'Name'; it has name, address, meta"),
        ("{{ nodes() | join(attribute='ip') }}", (), "t.j2:1: this node has no attribute 'ip'"),
        ("{{ nodes()[0].meta.rack }}", (), "'rack'; if it is optional, use the filter default"),
        ("{{ service('a', tags='b') }}", (), "t.j2:1: service() got an unexpected"),
        ("{{ 1 / 0 }}", (), "t.j2:1: division by zero"),
        (b"caf\xe9", (), "t.j2: "),
        ("new", ("-check=grep -q old {}/out",), "the check command failed"),
        ("{{ nodes() }}", ("-http-addr=unix:///no/such",), "t.j2:1: nodes(): "),
        ("{{ nodes() }}", (f"-token={uuid.UUID(int=1)}",), "ACL not found"),
    ],
)
def test_a_failure_keeps_the_file_and_names_its_line(render, source, flags, reason):
    Path("out").write_text("old")
    done = render(source, "-once", *flags, "t.j2:out")
    assert (done.status, text_of("out")) == (1, "old")
    assert reason in done.err
    assert len(done.err.splitlines()) == 1


@pytest.mark.parametrize("call", ["prefix('a/') | join", "key('a') | default('')"])
def test_a_404_that_is_not_about_the_key_keeps_the_file(render, client, call):
    """A reverse proxy responds like this while it has no route to the agent."""
    Path("out").write_text("old")
    address = f"-http-addr={client.settings.address}/v1/no-route"
    done = render(f"{{{{ {call} }}}}", "-once", address, "t.j2:out")
    assert (done.status, text_of("out")) == (1, "old")
    assert "is this the address of an agent?" in done.err


@pytest.mark.parametrize(
    "words",
    [["t.j2"], ["t.j2:t.j2"], ["t.j2:a", "t.j2:./a"], ["no.j2:a"], ["t.j2:a:nginx -s reload"]],
)
def test_wrong_arguments_write_nothing(render, words):
    assert render("{{ 1 }}", "-once", *words).status == 1
    assert [path.read_text() for path in Path().iterdir()] == ["{{ 1 }}"]


def test_a_file_that_exists_may_have_a_colon_in_its_name(render):
    Path("shop:80").touch()
    assert render("new", "-once", "t.j2:shop:80").status == 0
    assert text_of("shop:80") == "new"


def test_a_name_that_never_had_data_gets_a_warning_and_a_scale_to_zero_does_not(client):
    register_node(client, "z1", "10.0.0.1", "zero")
    warnings = []
    cache = Cache(client, warnings.append)
    queries = [Query("service", "zero"), Query("service", "zreo"), Query("prefix", "zreo/")]
    assert [len(cache.get(query)) for query in queries] == [1, 0, 0]
    client.put("/v1/catalog/deregister", json_body={"Node": "z1"})
    assert cache.refresh(queries) == {queries[0]}
    assert warnings == [
        'service("zreo"): no service with this name is registered yet',
        'prefix("zreo/"): no key has this prefix yet',
    ]


def test_hidden_data_never_looks_empty_and_empty_data_is_no_failure(render, client):
    for node, name in (("open", "mixed"), ("closed", "mixed"), ("closed", "away"), ("open", "no")):
        register_node(client, node, "10.0.0.1", name)
    client.kv_put("hidden/a", b"1")
    readable = "".join(f'service "{name}" {{ policy = "read" }}\n' for name in ("mixed", "away"))
    readable += 'service "none" { policy = "read" }\nnode "open" { policy = "read" }\n'
    token, _ = token_with(client, readable + 'key_prefix "mine/" { policy = "read" }')

    def count(call):
        source = f"{{{{ {call} | default([]) | length }}}}{{{{ {call} | default([]) | length }}}}"
        done = render(source, "-dry-run", f"-token={token['SecretID']}", "t.j2")
        return done.status, done.out, len(done.err.splitlines())

    for call in ("service('no')", "service('away')", "service('nosuch')", "key('hidden/a')"):
        assert count(call) == (1, "", 1), call
    assert count("prefix('hidden/')") == (1, "", 1)
    for call in ("service('none')", "key('mine/a')", "prefix('mine/')"):
        assert count(call)[:2] == (0, "00"), call
    assert count("service('mixed')") == (0, "11", 1)


def test_it_follows_what_it_has_read_and_one_result_decides_the_next(render, cli, client):
    client.kv_put("color", b"blue")
    register_node(client, "c1", "10.0.0.1", "blue")
    release(cli, "paint", "a: 1")
    source = "{{ service(key('color')) | join(',', attribute='address') }} {{ config('paint').a }}"
    with following(client, source + " {{ prefix('tones/') | length }}"):
        becomes("10.0.0.1 1 0")
        client.kv_put("color", b"green")
        becomes(" 1 0")
        register_node(client, "c2", "10.0.0.2", "blue")
        register_node(client, "c3", "10.0.0.3", "green")
        becomes("10.0.0.3 1 0")
        register_node(client, "c3", "10.0.0.3", "green", Meta={"not": "printed"})
        release(cli, "paint", "a: 2")
        becomes("10.0.0.3 2 0")
        client.kv_put("tones/a", b"")
        becomes("10.0.0.3 2 1")
        wait_until(lambda: text_of("reloads") == "\n" * 5, "one reload for each new file")


@pytest.mark.parametrize(
    "source", ["{% import 'part.j2' as p %}{{ p.a }}", "{% include 'part.j2' without context %}"]
)
def test_an_imported_template_asks_again_in_each_rendering(client, source):
    Path("part.j2").write_text("{% set a = key('imported') %}{{ a }}")
    Path("t.j2").write_text(source)
    template = TemplateFile(Path("t.j2"), cache := Cache(client, print))
    for value in (b"1", b"2"):
        client.kv_put("imported", value)
        cache.refresh(template.queries)
        assert template.render() == (value, set())
        assert template.queries == {Query("key", "imported")}
        Path("part.j2").write_text("an edit counts only after SIGHUP")


def test_a_service_with_capitals_loses_its_last_instance(client):
    """ACL rules depend on letter case. Without an instance, only the request has the name."""
    register_node(client, "o1", "10.0.0.1", "Orders")
    token, _ = token_with(client, NODES + 'service "Orders" { policy = "read" }')
    with following(client, "{{ service('Orders') | length }}", token=token["SecretID"]):
        becomes("1")
        client.put("/v1/catalog/deregister", json_body={"Node": "o1"})
        becomes("0")


def test_the_file_outlasts_lost_permissions_and_a_deleted_token(client):
    register_node(client, "p1", "10.0.0.1", "paid")
    token, policy = token_with(client, NODES + 'service "paid" { policy = "read" }')
    path = f"/v1/acl/policy/{policy['ID']}"
    with following(client, "{{ service('paid') | length }}", token=token["SecretID"]):
        becomes("1")
        client.put(path, json_body={"Name": policy["Name"], "Rules": NODES})
        says('t.j2:1: service("paid"): the result is empty, but ACLs hide')
        register_node(client, "p2", "10.0.0.2", "paid")
        assert text_of("out") == "1"
        client.put(path, json_body={"Name": policy["Name"], "Rules": policy["Rules"]})
        becomes("2")
        client.delete(f"/v1/acl/token/{token['AccessorID']}")
        says("ACL not found")
    assert (text_of("out"), text_of("reloads")) == ("2", "\n\n")


def test_the_file_outlasts_its_agent(tmp_path):
    with AgentProcess(tmp_path / "agent", config={"acl": ACL}) as agent:
        (client := client_of(agent)).kv_put("a", b"1")
        with following(client, "{{ key('a') }}"):
            becomes("1")
            agent.kill()
            says("the files stay as they are")
            client_of(agent.start()).kv_put("a", b"2")
            becomes("2")
            wait_until(lambda: text_of("reloads") == "\n\n", "the second reload")


def test_a_failed_reload_is_retried_and_sighup_reads_the_template(client):
    with following(client, "one", "-reload=test -e up && echo >>reloads") as process:
        says("the reload command failed")
        Path("up").touch()
        wait_until(lambda: text_of("reloads"), "the retry")
        Path("t.j2").write_text("{% broken")
        process.send_signal(signal.SIGHUP)
        says("the former template stays in use")
        Path("t.j2").write_text("two")
        process.send_signal(signal.SIGHUP)
        becomes("two")


def test_sighup_counts_while_the_command_waits_for_its_first_data(client):
    Path("token").write_text(str(uuid.UUID(int=1)))
    with following(client, "one", "-token-file=token") as process:
        says("ACL not found")
        Path("t.j2").write_text("two")
        process.send_signal(signal.SIGHUP)
        Path("token").write_text(ROOT)
        becomes("two")


@pytest.mark.slow
def test_a_thousand_services_and_their_keys_need_few_connections(client):
    register_node(client, "big", "10.0.0.1", "first")
    for first in range(0, 1000, 25):
        operations = []
        for name in (f"many-{number}" for number in range(first, first + 25)):
            service = {"ID": name, "Service": name, "Tags": ["many"]}
            operations.append({"Service": {"Verb": "set", "Node": "big", "Service": service}})
            value = base64.b64encode(b"1").decode()
            operations.append({"KV": {"Verb": "set", "Key": f"many/{name}/n", "Value": value}})
        client.put("/v1/txn", json_body=operations)
    source = "{% set n = [] %}{% for s in services(tag='many') %}"
    source += "{% do n.append(service(s.name) | length * key('many/' ~ s.name ~ '/n') | int) %}"
    with following(client, source + "{% endfor %}{{ n | sum }}") as process:
        becomes("1000")
        register_node(client, "big-2", "10.0.0.2", "many-999")
        becomes("1001")
        client.kv_put("many/many-7/n", b"5")
        becomes("1005")
        assert len(psutil.Process(process.pid).net_connections()) <= 3


def test_a_burst_gives_one_round_and_constant_change_cannot_delay_it(monkeypatch):
    """A change arrives every 0.1 s of a clock that only the waits advance."""
    now_s = 0.0

    class Changes:
        def __init__(self, count):
            self.left = count

        def get(self, timeout):
            nonlocal now_s
            self.left -= 1
            if self.left < 0 or (timeout is not None and timeout < 0.1):
                now_s += timeout
                raise subscriptions.Empty
            now_s += 0.1
            return Query("nodes")

    monkeypatch.setattr(subscriptions.time, "monotonic", lambda: now_s)
    for count, ends_s in ((3, 0.55), (1000, 1.1)):
        now_s = 0.0
        waiter = subscriptions.Subscriptions(Settings(), print)
        waiter._messages, waiter._queries = Changes(count), {Query("nodes")}
        assert waiter.wait(0.25, None) == {Query("nodes")}
        assert now_s == pytest.approx(ends_s)
