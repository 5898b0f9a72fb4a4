"""Checks and handlers send the credentials of their URLs, but nothing shows them."""

import json
import logging
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from registry.agent.process.logs import JsonFormatter, TextFormatter
from registry.cli.main import main
from registry.testing.agent_thread import AgentThread, agent_thread
from registry.testing.command_line import Stub
from registry.testing.process import wait_until

SECRET = "s3cret"
BASIC = b64encode(f"me:{SECRET}".encode()).decode()
CLOSED = f"http://me:{SECRET}@127.0.0.1:1/?token={SECRET}"


@pytest.fixture(scope="module")
def agent() -> Iterator[AgentThread]:
    headers = {"response_headers": {"Report-To": CLOSED}}
    no_delay = patch("registry.agent.checks.scheduler.FIRST_RUN_S", (0, 0))
    with no_delay, agent_thread(config={"ui": True, "http_config": headers}) as started:
        yield started


def everything_shown(agent: AgentThread) -> str:
    paths = ("agent/checks", "agent/self", "health/state/any", "internal/ui/nodes")
    return "".join(agent.client.get(f"/v1/{path}").text for path in paths)


def test_checks(agent: AgentThread) -> None:
    with Stub() as target:
        target.answers["GET /up"] = lambda request: (200, repr(request).encode())
        urls = {
            "up": f"http://me:{SECRET}@{target.address}/up?token={SECRET}",
            "closed": CLOSED,
            "invalid": f"http://me:{SECRET}/x@a/",
            "scheme": f"ftp://me:{SECRET}@a/",
            "no-scheme": f"me:{SECRET}@a/",
        }
        for name, url in urls.items():
            check = {"Name": name, "HTTP": url, "Interval": "1s"}
            agent.client.put("/v1/agent/check/register", json_body=check)

        def have_run() -> bool:
            found = agent.client.get("/v1/health/state/any").json()
            checks = agent.client.get("/v1/agent/checks").json()
            is_up = any(each["CheckID"] == "up" and each["Status"] == "passing" for each in found)
            return is_up and all(checks[name]["Output"] for name in urls)

        wait_until(have_run, lambda: "the first results")
        shown = everything_shown(agent)
    assert target.requests[0].path == f"/up?token={SECRET}"
    assert target.requests[0].headers["authorization"] == f"Basic {BASIC}"
    assert f"HTTP GET http://hidden@{target.address}/up?token=hidden: 200 OK" in shown
    assert SECRET not in shown
    assert BASIC not in shown


@pytest.mark.parametrize("kind", ["TCP", "UDP", "GRPC", "H2PING"])
def test_checks_of_an_address(agent: AgentThread, kind: str) -> None:
    for address in ("u:SEKRET@h", "u:SEKRET/x@h:1"):
        check = {"Name": "address", kind: address, "Interval": "1s", "Timeout": "1s"}
        agent.client.put("/v1/agent/check/register", json_body=check)

        def output() -> str:
            return str(agent.client.get("/v1/agent/checks").json()["address"]["Output"])

        wait_until(lambda: bool(output()), "an output")
        assert "SEKRET" not in output()
        agent.client.put("/v1/agent/check/deregister/address")


def test_checks_that_others_report(agent: AgentThread) -> None:
    definition = {"HTTP": CLOSED, "Header": {"Authorization": [SECRET], "Accept": ["a/b"]}}
    check = {"Name": "external", "Output": f"GET {CLOSED} failed", "Definition": definition}
    agent.client.put(
        "/v1/catalog/register", json_body={"Node": "n", "Address": "a", "Check": check}
    )
    agent.client.put("/v1/agent/check/register", json_body={"Name": "ttl", "TTL": "1h"})
    agent.client.put("/v1/agent/check/fail/ttl", {"note": CLOSED})
    shown = everything_shown(agent)
    assert "a/b" in shown
    assert SECRET not in shown


def test_a_watch_handler(agent: AgentThread, caplog: pytest.LogCaptureFixture) -> None:
    watch = {"type": "nodes", "handler_type": "http", "http_handler_config": {"path": CLOSED}}
    agent.write_config("watch.json", {"watches": [watch]})
    wait_until(lambda: "watch handler failed" in caplog.text, lambda: "the handler's failure")
    assert SECRET not in caplog.text


@pytest.mark.parametrize("formatter", [TextFormatter(), JsonFormatter()])
def test_log_lines_and_tracebacks(formatter: logging.Formatter) -> None:
    error = ValueError(CLOSED)
    fields = {"name": "registry", "levelname": "ERROR", "exc_info": (ValueError, error, None)}
    line = formatter.format(logging.makeLogRecord({**fields, "msg": f"failed: url={CLOSED}"}))
    assert line.count("http://hidden@127.0.0.1:1/?token=hidden") == 2


@pytest.mark.parametrize(
    "words",
    [
        "validate bad.json",
        "validate -format=json bad.json",
        f"members -http-addr=http://me:{SECRET}/x@a",
        f"members -http-addr=me:{SECRET}@",
    ],
)
def test_errors_of_commands(
    words: str, tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("bad.json").write_text(json.dumps({"check": {"name": "a", "ttl": CLOSED}}))
    assert main(words.split()) == 1
    printed = "".join(capfd.readouterr())
    assert "hidden@" in printed
    assert SECRET not in printed
