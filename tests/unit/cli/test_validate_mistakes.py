"""Mistakes that people make in files of definitions, as `validate` and an editor report them."""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import jsonschema_rs
import pytest

from registry.app.validation import installed_schema
from registry.config.loader import load_config
from registry.testing.command_line import RunCommand

ROOT = Path(__file__).parents[3]
#: The check type and the handler that plugin-recipes.md defines.
PLUGIN = """
from registry.hooks import CheckType, WatchHandler, hookimpl

@hookimpl
def registry_check_types():
    return [CheckType(key="min_uptime", type_name="uptime", settings=int, create=print)]

@hookimpl
def registry_watch_handlers():
    return [WatchHandler(key="address_file", settings=object, create=print)]
"""


def service(**keys: Any) -> str:
    return json.dumps({"service": {"name": "a"} | keys})


def check(**keys: Any) -> str:
    return service(check={"interval": "10s"} | keys)


def watch(kind: str, **keys: Any) -> str:
    return json.dumps({"watches": [{"type": kind, "args": ["true"]} | keys]})


#: Each text with a part of its message.
REFUSED = {
    check(tcp="a:1", interval=10): 'interval needs a unit; write "10s"',
    check(tcp="a:1", interval=5 * 10**9): 'write "5s"',
    check(tcp="a:1", interval="1d"): "with ms, s, m or h",
    check(args="ls -l"): '["program", "argument"]',
    check(url="http://a"): "did you mean http?",
    check(http="http://a", header={"A": "b"}): "put it in [...]",
    check(): "say what to check",
    check(tcp="a:1", status="ok"): "'passing'",
    service(check={"tcp": "a:1"}): 'add "interval"',
    service(check=[{"ttl": "1s"}] * 2): 'write "checks"',
    service(interval="1s"): 'belongs inside "check"',
    service(watches=[]): "belongs at the top level",
    service(port="80"): "without quotes",
    service(port="${PORT}"): "does not fill in variables",
    watch("nodes", args=None, http_handler_config={"url": "http://a"}): "handler takes path",
    service(port=80000): "65535",
    service(meta={"version": 1}): "put it in quotes",
    watch("keyprefix", key="a"): "this type of watch takes",
    watch("key"): "needs a key",
    watch("nodes", handler="true"): "several handlers",
    '{"service": {"port": 80}}': 'add "name"',
    '{"name": "a", "port": 80}': 'inside {"service": {...}}',
    '{"Name": "a", "Check": {"TTL": "1s"}}': 'inside {"service": {...}}',
    '{"name": "a", "ttl": "1s"}': 'inside {"check": {...}}',
    '{"type": "key", "key": "a", "args": ["true"]}': 'inside {"watches": [{...}]}',
}
NOT_JSON = {
    '{"service": {"port":{{ port }}}}': "unfilled template",
    '{"service": {"port": ${PORT}}}': "unfilled template",
    "service { port = <%= @port %> }": "unfilled template",
    '{"service": {"name": "{{ quoted }}",}}': "remove the comma",
    '{"services": [],}': "remove the comma",
    "// web\n{}": "no comments",
    "{'services': []}": "straight double quotes",
    service() * 2: "a file holds one object",
    '{"check": {"ttl": 10s}}': "in quotes",
}
ACCEPTED = {
    '{"service": {"name": "x"}, "service": {"name": "y"}}': 'list both in "services"',
    'service { name = "a" tags = ["x"] tags = ["y"] }': "service.tags is written twice",
    'service { name = "a" } check { name = "beside" ttl = "1s" }': "outside the service",
    service(address="10.0.0.1:80"): 'put the port in "port"',
    service(address="{{ GetPrivateIP }}"): "does not fill in",
    service(check={"ttl": "1s"}, Check={"ttl": "2s"}): 'list both in "checks"',
    check(tcp="a:1", TCP="b:1"): 'check.TCP is also written as "tcp"',
    watch("key", key="a", Key="b"): "only one counts",
    '{"services": [{"name": "db"}, {"name": "DB"}]}': 'give each its own "id"',
    service(port=-1): "negative",
    service(checks=[{"ttl": "1s", "timeout": "1s"}]): 'checks[0].timeout: a check with "ttl"',
    service(id="b-1", name="b", check={"alias_service": "b"}): 'write "b-1"',
    check(http="localhost:80/health"): "write a URL",
    check(http="http://a:port/"): "write a URL",
    check(http="http://${HOST}/"): "does not fill in",
    check(http="http://a", method="post"): 'write "POST"',
    check(http="http://a", tcp="a:1"): "a check of its own",
    check(tcp="tcp://a:1"): "only host and port",
    check(udp="a"): "only host and port",
    check(grpc="http://a:1"): "only host and port",
    check(tcp="a:1", service_id="other"): "belongs to that service",
    check(tcp="a:1", failures_before_warning=3): "turns critical first",
    check(args=["curl -f a"]): "one item for each word",
    check(args=["ps", "|", "grep", "a"]): "without a shell",
    check(args=["sh", "-c", "curl", "a"]): "join the command",
    check(args=["/none/probe"]): "not found",
    check(args=["/etc/passwd"]): "chmod +x",
    watch("checks", state="failing"): "matches no check",
    watch("key", key="app/"): "keyprefix",
    watch("keyprefix", prefix="app/*"): "no wildcard",
    watch("nodes", args=["cat", ">/dev/null"]): "without a shell",
}
CORRECT = (
    '{"$schema": "../schema.json", "services": []}',
    'services { name = "x" } services { name = "y" }',
    service(address="fe80::1", check={}, meta={"a": "${x}", "A": ""}),
    check(http="https://u:p@[::1]:1/$metadata", tcp="", tls_skip_verify=True),
    check(tcp=":80"),
    check(grpc="a:1/my.Service"),
    check(args=["sh", "-c", 'ps | grep "$1" >/dev/null', "sh", "a"]),
    check(args=["/in/container"], docker_container_id="c", shell="sh"),
    watch("service", service="a", tag="b"),
)


def save(directory: Path, texts: Any) -> list[str]:
    """Write each text to a file, give each service a name of its own, and return the paths."""
    paths = []
    for number, text in enumerate(texts):
        is_hcl = text.removeprefix("\ufeff").startswith("service")
        path = directory / f"{number}.{'hcl' if is_hcl else 'json'}"
        path.write_text(re.sub(r'(name"?[ :=]+"a)"', rf'\g<1>{number}"', text))
        paths.append(str(path))
    return paths


def assert_named(report: str, paths: list[str], expected: dict[str, str]) -> None:
    for path, part in zip(paths, expected.values(), strict=True):
        assert part in "".join(line for line in report.splitlines() if f"{path}:1" in line)


def test_an_error_says_what_to_write(cli: RunCommand, tmp_path: Path) -> None:
    paths = save(tmp_path, REFUSED | NOT_JSON)
    problems = json.loads(cli("validate", "-format=json", *paths).out)["Problems"]
    report = "\n".join("{File}:{Line} {Reason}".format(**each) for each in problems)
    assert_named(report, paths, REFUSED | NOT_JSON)


def test_what_is_lost_or_cannot_work_is_named_but_loads(cli: RunCommand, tmp_path: Path) -> None:
    paths = save(tmp_path, ACCEPTED)
    done = cli("validate", *paths)
    assert (done.status, done.err) == (0, "")
    assert_named(done.out, paths, ACCEPTED)
    assert cli("validate", "-strict", *paths).status == 1
    load_config(["-dev", "-enable-local-script-checks", f"-config-dir={tmp_path}"])


def test_similar_correct_files_get_no_warning(cli: RunCommand, tmp_path: Path) -> None:
    done = cli("validate", "-strict", *save(tmp_path, CORRECT))
    assert done == (0, "Configuration is valid!\n", "")


def test_unread_definitions_are_named_unless_set_aside(cli: RunCommand, tmp_path: Path) -> None:
    (tmp_path / "d/team").mkdir(parents=True)
    for name in ("a.json", "b.conf", "c.JSON", "team/d.json", "a.json.bak", "a.json~", ".tmp"):
        (tmp_path / "d" / name).write_text(service())
    (tmp_path / "d/agent.env").write_text("A=1")
    unread = re.compile(r"d/(\S+) +this file is not read")
    assert unread.findall(cli("validate", "d").out) == ["b.conf", "team/d.json"]
    assert unread.findall(cli("validate", "d", "d/team").out) == ["b.conf"]


@pytest.mark.parametrize(("name", "text"), [("web.json", ""), ("web.hcl", "\n")])
def test_an_empty_file_is_named(cli: RunCommand, tmp_path: Path, name: str, text: str) -> None:
    (tmp_path / name).write_text(text)
    (other,) = save(tmp_path, [service()])
    assert cli("validate", other, name).status == 0
    for done in (cli("validate", name), cli("validate", "-strict", other, name)):
        assert done.status == 1
        assert f"{name}: the file is empty" in done.err


@pytest.mark.parametrize(
    ("text", "cause"), [("#!/bin/sh\r\n", "CRLF"), ("true\n", "interpreter"), ("#!/bin/sh\n", "")]
)
def test_whether_a_script_can_start(cli: RunCommand, tmp_path: Path, text: str, cause: str) -> None:
    script = tmp_path / "probe"
    script.write_text(text)
    script.chmod(0o755)
    done = cli("validate", "-strict", *save(tmp_path, [check(args=[str(script)])]))
    assert done.status == (1 if cause else 0)
    assert cause in done.err


def test_yaml_without_its_plugin_gets_one_warning(tmp_path: Path) -> None:
    (tmp_path / "web.yaml").write_text(service())
    flags = ["-dev", f"-config-dir={tmp_path}"]
    (warning,) = load_config(flags).warnings
    assert "web.yaml: this file is not read; install and enable the plugin registry-yaml" in warning
    assert not load_config([*flags, "-config-format=json"]).warnings


def test_the_agent_warns_of_an_unread_definition(cli: RunCommand, tmp_path: Path) -> None:
    for name in ("db.conf", "db.json.bak", "web.json"):
        (tmp_path / name).write_text(service())
    (warning,) = load_config(["-dev", f"-config-dir={tmp_path}"]).warnings
    assert "db.conf: this file is not read; its name must end in .hcl or .json" in warning
    assert cli("validate", str(tmp_path)).out.count("this file is not read") == 1


def test_dev_mode_warns_that_it_keeps_nothing_in_a_data_directory(tmp_path: Path) -> None:
    (warning,) = load_config(["-dev", f"-data-dir={tmp_path}"]).warnings
    assert "data_dir is not used with -dev" in warning
    assert not load_config(["-dev"]).warnings
    assert not load_config(["-bind=127.0.0.1", f"-data-dir={tmp_path}"]).warnings


@pytest.mark.parametrize("text", ['{"name":"a","port":80}', '{"servce":{}}', '{"service":1}'])
@pytest.mark.parametrize("path", ["a.json", "."])
def test_a_rejected_definition_needs_no_data_dir(
    cli: RunCommand, tmp_path: Path, text: str, path: str
) -> None:
    (tmp_path / "a.json").write_text(text)
    done = cli("validate", path)
    assert (done.status, "a.json:1" in done.err, "data_dir" in done.err) == (1, True, False)
    (tmp_path / "b.json").write_text('{"server": true}')
    assert "data_dir cannot be empty" in cli("validate", ".").err


def documented_definitions() -> Iterator[tuple[Path, Any]]:
    """Yield each JSON object that begins with definitions, also inside commands and comments."""
    start = re.compile(r'(?<!": )\{\s*"(?:services?|checks?|watches)": *[\[{]|\{"\$schema": "\.')
    patterns = ("registry/docs/*.md", "config.d/*", "examples/**/*", "README.md")
    for path in (path for pattern in patterns for path in ROOT.glob(pattern)):
        text = path.read_text() if path.suffix in (".md", ".json", ".py") else ""
        for match in start.finditer(text):
            with suppress(json.JSONDecodeError):  # an excerpt with "...", or Python code
                yield path, json.JSONDecoder().raw_decode(text, match.start())[0]


def test_the_schema_accepts_the_manual_and_the_examples(cli: RunCommand, tmp_path: Path) -> None:
    (tmp_path / "recipes.py").write_text(PLUGIN)
    for name in ("dns_check.py", "tag_if.py"):
        (tmp_path / name).write_text((ROOT / "examples/plugins" / name).read_text())
    schema = json.loads(cli("validate", "-schema", f"-plugin-dir={tmp_path}").out)
    validator = jsonschema_rs.validator_for(schema)
    found = list(documented_definitions())
    assert {path for path, _ in found} > set(ROOT.glob("config.d/*.json"))
    refused = [value for _, value in found if not validator.is_valid(value)]
    # The manual shows this typo on purpose.
    assert refused
    assert [value for value in refused if "prot" not in value.get("service", ())] == []
    assert validator.is_valid(json.loads(check(min_uptime=1)))
    assert not validator.is_valid(json.loads(check(min_uptime="long")))
    assert not validator.is_valid(json.loads(check(dns={"name": 1})))


@pytest.fixture(scope="module")
def schema() -> dict[str, Any]:
    return installed_schema()


@pytest.mark.parametrize("text", [*REFUSED, check(min_uptime=1), check(http="a:80")])
def test_the_schema_refuses_a_mistake(schema: dict[str, Any], text: str) -> None:
    assert not jsonschema_rs.is_valid(schema, json.loads(text))
