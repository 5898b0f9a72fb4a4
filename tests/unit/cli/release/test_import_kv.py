"""`registry release import`: the values of a tree of keys are served unchanged."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest

from registry.testing.agent_thread import AgentThread
from registry.testing.command_line import RunCommand
from registry.testing.process import wait_until
from registry.testing.pytest_plugin import StartAgent

#: Each could change on its way through YAML.
TEXTS = [
    *("5432", "1.10", "1e3", "0o7", "010", "no", "null", "", " padded ", "a: b # c", "${HOME}"),
    *('{"a": [1, 2]}', "two\nlines\n", " indented\n\n", "\n", "crlf\r\n", "é\u2028\x85\x1b😀"),
]


@pytest.fixture
def agent(registry_agent: StartAgent) -> AgentThread:
    """An agent for each test, since shared values would reach the applications of other tests."""
    started = registry_agent()
    wait_until(lambda: bool(started.client.get("/v1/status/leader").json()), "a leader")
    return started


def store(registry: RunCommand, prefix: str, keys: dict[str, bytes]) -> None:
    rows = [
        {"key": f"{prefix}/{key}", "value": base64.b64encode(value).decode()}
        for key, value in keys.items()
    ]
    Path("keys.json").write_text(json.dumps(rows))
    assert registry("kv", "import", "@keys.json").status == 0


def release(registry: RunCommand, prefix: str, *flags: str) -> str:
    """Import and apply the keys. Returns what the import printed."""
    imported = registry("release", "import", prefix, "out", *flags)
    assert imported.status == 0, imported.err
    applied = registry("release", "apply", "out", "-m=import")
    assert applied.status == 0, applied.err
    return imported.out


def served(agent: AgentThread, path: str) -> Any:
    return agent.client.get(f"/v1/appconfig/{path}").json()


def test_a_plain_tree_keeps_its_values(registry: RunCommand, agent: AgentThread) -> None:
    texts = {f"t{number}": text for number, text in enumerate(TEXTS)}
    texts |= {"1e3": "a", "<<": "b", "on": "c", "data": "/var/lib", "db": "main", "x.y": "first"}
    keys = {f"plain/{name}": text.encode() for name, text in texts.items()}
    keys |= {"": b"", "plain/": b"", "plain/db/host": b"h", "plain/pool/size/max": b"9"}
    left_out = {"plain/key": b"\xff\0", "plain/x/y": b"2", "plain//a": b"3", "stray": b"4"}
    left_out |= {"../a": b"5", "plain,default/a": b"6", "plain.yml": b"a: 7"}
    store(registry, "tree", keys | left_out)
    store(registry, "tree-other", {"plain/more": b"1"})

    lines = release(registry, "tree").splitlines()

    nested = {"db.host": "h", "pool": {"size": {"max": "9"}}}
    assert served(agent, "plain") == texts | nested
    named = {line.split("'")[1] for line in lines if "is left out" in line}
    assert named == {f"tree/{key}" for key in left_out}
    assert "Wrote out/plain/default.yaml" in lines


def test_springs_contexts_keep_their_order(registry: RunCommand, agent: AgentThread) -> None:
    keys = {
        "application/a": b"shared",
        "application,prod/data": b"b: shared-prod\nc: shared-prod",
        "order-api/data": b"# why\nc: own\nd: own\nport: 80\n",
        "order-api,prod/data": b"d=Note: own-prod\n",
        "worker,eu/hosts[0]": b"h",
    }
    store(registry, "contexts", keys)
    release(registry, "/contexts/")
    expected = {"a": "shared", "b": "shared-prod", "c": "own", "d": "Note: own-prod", "port": 80}
    assert served(agent, "order-api?profile=prod") == expected
    assert served(agent, "worker?profile=eu") == {"a": "shared", "hosts": ["h"]}
    assert Path("out/order-api/default.yaml").read_bytes() == keys["order-api/data"]


def test_springs_files_are_copied(registry: RunCommand, agent: AgentThread) -> None:
    keys = {"shop.properties": b"a=1\nb=1", "shop-prod.yml": b"b: 2", "other/a": b"3"}
    store(registry, "files", keys)
    assert "'files/other/a' is left out" in release(registry, "files", "-files")
    assert served(agent, "shop?profile=prod") == {"a": "1", "b": 2}


def test_it_overwrites_nothing_and_needs_keys(registry: RunCommand) -> None:
    store(registry, "twice", {"web.yml": b"a: 1"})
    assert registry("release", "import", "twice", "out").status == 0
    Path("out/web.yml").write_text("edited")
    for prefix, directory in (("twice", "out"), ("missing", "new")):
        done = registry("release", "import", prefix, directory)
        assert (done.status, done.err.count("\n")) == (1, 1)
    assert Path("out/web.yml").read_text() == "edited"
    assert not Path("new").exists()


def test_springs_contexts_keep_their_meaning(registry: RunCommand, agent: AgentThread) -> None:
    keys = {
        "application/data": b"max-size: 1",
        "web/data": b"cache: on\nmode: 010\nmaxSize: 2",
        "web,prod/data": "city=Zürich".encode(),
    }
    store(registry, "meaning", keys)
    release(registry, "meaning")
    expected = {"max-size": 2, "maxSize": 2, "cache": True, "mode": 8, "city": "Zürich"}
    assert served(agent, "web?profile=prod") == expected
    assert served(agent, "without-keys") == {"max-size": 1}
