"""Whatever the client reads, it can follow: the present state first, and then each change."""

import ast
import asyncio
import os
import re
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

import pytest
from registry_agent_client import Refused, Registry, SyncRegistry, discovery

from registry.client import Client
from registry.client_rules.locks import LOCK_FLAGS
from registry.testing.agent_cluster import AgentCluster
from registry.testing.process import wait_until
from support.timing.waiting import until

PACKAGE = Path(__file__).resolve().parents[1]
README = (PACKAGE / "README.md").read_text()


def release(agent, name, number):
    files = {f"{name}/default.yaml": f"number: {number}"}
    agent.put("/v1/release/apply", json_body={"Repository": name, "Files": files, "Now": True})


def register(agent, name, port, output=""):
    check = {"Name": name, "ServiceID": name, "Status": "passing", "Output": output}
    service = {"Service": name, "Port": port}
    body = {"Node": name, "Address": "10.0.0.1", "Service": service, "Check": check}
    agent.put("/v1/catalog/register", json_body=body)


def put(agent, name, number):
    agent.kv_put(f"{name}/a", b"%d" % number)


def hold(agent, name, number):
    """Make a session the holder of the lock, or give the present holder a new value."""
    entries = agent.get(f"/v1/kv/{name}/.lock", accept=(200, 404)).json()
    session = entries[0]["Session"] if entries else agent.put("/v1/session/create").json()["ID"]
    agent.put(
        f"/v1/kv/{name}/.lock", {"acquire": session, "flags": LOCK_FLAGS}, body=b"%d" % number
    )
    return session


class Subject(NamedTuple):
    """Something to follow, whose state holds a number."""

    write: Callable[[Client, str, int], object]
    follow: Callable[[Any, str, Any], Any]  # takes the client, the name and its configuration
    number: Callable[[Any], int]


SUBJECTS = {
    "config": Subject(release, lambda _, __, config: config.changes(), lambda v: v["number"]),
    "service": Subject(register, lambda r, n, _: r.discover(n).changes(), lambda v: v[0].port),
    "key": Subject(put, lambda r, n, _: r.kv.watch(f"{n}/a"), lambda v: int(v.text)),
    "prefix": Subject(put, lambda r, n, _: r.kv.watch(n, recurse=True), lambda v: int(v[0].text)),
    "holder": Subject(hold, lambda r, n, _: r.watch_holder(n), lambda v: int(v.text)),
}


@pytest.fixture(params=SUBJECTS)
def subject(request):
    return SUBJECTS[request.param]


@pytest.fixture
async def changes(registry, agent, name, subject):
    """An iterator that has yielded the present state, 1."""
    subject.write(agent, name, 1)
    config = await registry.config(name) if subject.write is release else None
    changes = subject.follow(registry, name, config)
    assert subject.number(await anext(changes)) == 1
    return changes


async def test_a_change_during_an_outage_arrives_after_it(changes, subject, agent, cable, name):
    async with asyncio.TaskGroup() as group:
        changed = group.create_task(anext(changes))
        await until(lambda: b"index=" in cable.sent)
        assert changes.error == ""
        cable.cut()
        await until(lambda: changes.error)
        subject.write(agent, name, 2)
        cable.mend()
    assert subject.number(changed.result()) == 2
    await until(lambda: not changes.error)
    await changes.aclose()
    assert [state async for state in changes] == []


async def test_timeouts_neither_end_nor_delay_an_iterator(
    changes, subject, agent, name, monkeypatch
):
    monkeypatch.setattr("registry_agent_client.connection.pause", Mock(side_effect=AssertionError))
    for _ in range(3):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(changes), 0.001)
    subject.write(agent, name, 2)
    assert subject.number(await anext(changes)) == 2


def test_synchronous_code_follows_until_the_client_closes(subject, agent, name):
    subject.write(agent, name, 1)
    with SyncRegistry(agent.settings.address) as registry:
        config = registry.config(name) if subject.write is release else None
        changes, unused = (subject.follow(registry, name, config) for _ in range(2))
        assert subject.number(next(changes)) == 1
        subject.write(agent, name, 2)
        assert subject.number(next(changes)) == 2
        assert changes.error == ""
        unused.close()
        assert list(unused) == []
    assert list(changes) == []
    assert changes.error == "the client is closed"


async def test_closing_the_client_ends_a_waiting_loop(subject, agent, name, caplog):
    subject.write(agent, name, 1)
    async with (
        asyncio.timeout(20),
        asyncio.TaskGroup() as group,
        Registry(agent.settings.address) as registry,
    ):
        config = await registry.config(name) if subject.write is release else None
        changes, unused = (subject.follow(registry, name, config) for _ in range(2))
        assert subject.number(await anext(changes)) == 1
        waiting = group.create_task(anext(changes, "ended"))
        await registry.kv.get(name)  # meanwhile the task begins to wait
    assert waiting.result() == "ended"
    assert [state async for state in unused] == []
    assert "retrying" not in caplog.text


@pytest.mark.slow
async def test_each_iterator_survives_a_restart_of_its_agent(tmp_path):
    with AgentCluster(tmp_path, servers=1, clients=1) as cluster:
        server, (own,) = cluster.leader().client, cluster.clients
        for name, subject in SUBJECTS.items():
            subject.write(server, name, 1)
        async with Registry(own.http_address) as registry, asyncio.TaskGroup() as group:
            config = await registry.config("config")
            iterators = [SUBJECTS[name].follow(registry, name, config) for name in SUBJECTS]
            for changes in iterators:
                await anext(changes)
            waits = [group.create_task(anext(changes)) for changes in iterators]
            own.kill()
            await until(lambda: all(changes.error for changes in iterators))
            await asyncio.to_thread(own.start)
            await until(lambda: not any(changes.error for changes in iterators))
            assert not any(wait.done() for wait in waits)
            for name, subject in SUBJECTS.items():
                subject.write(server, name, 2)
            for subject, wait in zip(SUBJECTS.values(), waits, strict=True):
                assert subject.number(await wait) == 2


async def test_a_configuration_changes_from_1_to_true(registry, agent, name):
    release(agent, name, 1)
    changes = (await registry.config(name)).changes()
    await anext(changes)
    release(agent, name, "true")
    assert (await anext(changes))["number"] is True


# Services


async def test_a_response_with_the_same_instances_is_no_change(registry, agent, cable, name):
    register(agent, name, 1)
    changes = registry.discover(name).changes()
    await anext(changes)
    async with asyncio.TaskGroup() as group:
        changed = group.create_task(anext(changes))
        await until(lambda: b"index=" in cable.sent)
        register(agent, name, 1, output="another text")
        await until(lambda: cable.sent.count(b"index=") > 1)
        agent.put("/v1/catalog/deregister", json_body={"Node": name})
    assert changed.result() == ()


async def test_a_service_stays_followed_while_its_iterator_exists(
    registry, agent, cable, name, monkeypatch
):
    async def first_reads_after_others():
        for other in "ab":
            await registry.discover(other).instances()
        await registry.discover(name).instances()
        requests = re.findall(rb"GET /v1/health/service/%s\S*" % name.encode(), cable.sent)
        return sum(b"index=" not in request for request in requests)

    monkeypatch.setattr(discovery, "FOLLOWED_MAX", 1)
    changes = registry.discover(name).changes()
    assert await anext(changes) == ()
    assert await first_reads_after_others() == 1
    register(agent, name, 1)
    assert len(await anext(changes)) == 1
    del changes
    assert await first_reads_after_others() == 2


async def test_the_pool_of_the_readme(registry, agent):
    register(agent, "db", 5432)
    pool = Mock(**{"set_addresses.side_effect": InterruptedError})
    (text,) = re.findall(r"(?ms)^```python\n(async for instances.*?)^```", README)
    program = compile(text, "README.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    with pytest.raises(InterruptedError):
        await eval(program, {"registry": registry, "pool": pool})
    pool.set_addresses.assert_called_once_with([("10.0.0.1", 5432)])


# Keys


async def test_a_prefix_is_followed_from_empty_to_empty(registry, name):
    changes = registry.kv.watch(f"{name}/", recurse=True)
    assert await anext(changes) == []
    for key in ("/b", "/a", "-beside"):
        await registry.kv.put(name + key, "1")
    entries = await anext(changes)
    assert [entry.key for entry in entries] == [f"{name}/a", f"{name}/b"]
    entries.clear()  # the list is the reader's own
    await registry.kv.delete(f"{name}/", recurse=True)
    assert await anext(changes) == []
    assert await anext(registry.kv.watch("", recurse=True)) == await registry.kv.list()


# Locks


async def test_only_the_holder_shows_its_value(registry, agent, cable, name):
    async def take_over():
        async with Registry(cable.address) as other, other.lock(name, ttl="60s"):
            await is_seen.wait()

    is_seen = asyncio.Event()
    holders = registry.watch_holder(name)
    assert await anext(holders) is None
    async with asyncio.TaskGroup() as group:
        async with registry.lock(name, value="hôte-a", ttl="60s") as lock:
            group.create_task(take_over())
            await until(lambda: cable.sent.count(b"/session/create") == 2)
            first = await anext(holders)
            assert (first.text, first.fence) == ("hôte-a", lock.fence)
            assert await registry.holder(name) == first
            assert "hôte" not in repr(first)
        second = await anext(holders) or await anext(holders)
        assert second.value == b""
        assert second.fence > first.fence
        is_seen.set()
    assert await anext(holders) is None


async def test_the_value_of_an_ended_session_is_no_holder(registry, agent, name):
    session = hold(agent, name, 1)
    holders = registry.watch_holder(name)
    assert (await anext(holders)).text == "1"
    agent.put(f"/v1/session/destroy/{session}")
    assert await anext(holders) is None
    assert await registry.holder(name) is None
    assert (await registry.kv.get(f"{name}/.lock")).text == "1"


async def test_a_key_or_value_that_fits_no_lock_is_refused(registry, agent, name):
    with pytest.raises(TypeError, match="str or bytes, not int"):
        async with registry.lock(name, value=8000):
            pass
    with pytest.raises(Refused, match="413"):
        async with registry.lock(name, value=bytes(600_000)):
            pass
    assert not [s for s in agent.get("/v1/session/list").json() if name in s["Name"]]
    await registry.kv.put(f"{name}/.lock", "data")
    for read in (registry.holder(name), anext(registry.watch_holder(name))):
        with pytest.raises(Refused, match="is not a lock"):
            await read


@pytest.mark.slow
def test_the_election_of_the_readme(agent, tmp_path):
    def start(host):
        variables = {"PYTHONPATH": str(PACKAGE), "REGISTRY_HTTP_ADDR": agent.settings.address}
        with (tmp_path / host).open("w") as output:
            command = [sys.executable, "-c", program, host]
            process = subprocess.Popen(command, env=os.environ | variables, stdout=output)
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    def wait_for(host, text):
        wait_until(lambda: text in (tmp_path / host).read_text(), f"{text} on {host}")

    (program,) = re.findall(r"(?ms)^```python\n# elect.py\n(.*?)^```", README)
    with ExitStack() as stack:
        first = start("host-a")
        wait_for("host-a", "writing the report")
        start("host-b")
        wait_for("host-b", "the leader is host-a")
        assert "writing" not in (tmp_path / "host-b").read_text()
        first.terminate()
        assert first.wait(60) == 0
        wait_for("host-b", "the leader is host-b")
        wait_for("host-b", "writing the report")
