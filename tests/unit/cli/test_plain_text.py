"""Other users' text cannot forge a line or drive a terminal. Pipes get exact values."""

import logging
import random
import re
import sys
from pathlib import Path

import pytest

from registry.agent.process.logs import formatter

PIECES = [
    *"ab \n\r\t\x0b\x0c\x1b\x1e\x7f\x85\x9b\u2028\u202eä",
    "\x1b[31m",
    "\x1b]8;;x\x07",
    "\r\n",
]
TEXTS = ["x" + "".join(random.Random(seed).choices(PIECES, k=12)) + "x" for seed in range(20)]
CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def test_a_tag_takes_one_row(registry, agent):
    before = len(registry("catalog", "services", "-tags").out.splitlines())
    service = {"ID": "tagged", "Service": "tagged\nname", "Tags": TEXTS}
    body = {"Node": "tagged", "Address": "10.0.0.1", "Service": service}
    agent.client.put("/v1/catalog/register", json_body=body)
    try:
        for flags in (["-tags"], []):
            out = registry("catalog", "services", *flags).out
            assert len(out.splitlines()) == before + 1
            assert not CONTROL.search(out)
    finally:
        agent.client.put("/v1/catalog/deregister", json_body={"Node": "tagged"})


def test_render_is_harmless_on_a_terminal_and_exact_in_a_pipe(registry, agent, monkeypatch):
    text = "".join(TEXTS)
    files = {"escapes/default.yaml": "a: 1", "escapes/motd.txt": text}
    body = {"Repository": "escapes", "Files": files, "Now": True}
    agent.client.put("/v1/release/apply", json_body=body)
    words = "appconfig", "render", "escapes", "-file=motd.txt"
    assert registry(*words, "-cache=off").out.count("\x1b") == text.count("\x1b") > 0
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True, raising=False)
    assert not CONTROL.search(registry(*words).out.replace("\r\n", "\n"))


@pytest.mark.parametrize(
    ("name", "content", "has_path"),
    [("default.yaml", "path: /x\na: 1", False), ("default.env", "PATH=/x\nA=1", True)],
)
def test_a_setting_does_not_replace_the_path_of_a_shell(registry, agent, name, content, has_path):
    app = f"path-{Path(name).suffix[1:]}"
    body = {"Repository": app, "Files": {f"{app}/{name}": content}, "Now": True}
    agent.client.put("/v1/release/apply", json_body=body)
    done = registry("appconfig", "render", app, "-format=env")
    assert "A=1" in done.out.splitlines()
    assert ("PATH=" in done.out, "left out PATH" in done.err) == (has_path, not has_path)


@pytest.mark.parametrize("text", TEXTS)
def test_a_log_record_has_one_line_that_looks_like_a_record(text):
    failure = ValueError, ValueError(text), None
    record = logging.LogRecord("registry", logging.ERROR, "", 0, "name=%s", (text,), failure)
    first, *others = formatter(as_json=False).format(record).splitlines()
    assert not CONTROL.search(first + "".join(others))
    assert all(each.startswith("    | ") for each in others)
    assert len(formatter(as_json=True).format(record).splitlines()) == 1


def test_debug_packs_no_output_of_a_handler(cli, stub, monkeypatch):
    monkeypatch.setattr("registry.cli.commands.debug.DURATION_SECONDS_MIN", 1)
    monkeypatch.setattr("registry.cli.commands.debug.INTERVAL_SECONDS_MIN", 1)
    stub.answer("GET /v1/agent/self", {"Config": {"Version": "1"}})
    log = (
        b"[DEBUG] agent: watch handler output: handler=sh output=SEKRET\n"
        b"[ERROR] agent: watch handler failed: watch='a' error='exit 1' handler=sh stderr=SEKRET\n"
        b"[INFO] agent: synced\n"
    )
    stub.answer("GET /v1/agent/monitor", log)
    cli("debug", "-duration=1s", "-interval=1s", "-capture=logs", "-archive=false", "-output=d")
    packed = Path("d/consul.log").read_text()
    assert ("SEKRET" in packed, "exit 1" in packed, "synced" in packed) == (False, True, True)
