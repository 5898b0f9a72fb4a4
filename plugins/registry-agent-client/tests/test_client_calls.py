"""Keys, services, discovery and locks, with our agent and with Consul's."""

import asyncio
import socket
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from registry_agent_client import (
    LockLost,
    LockTimeout,
    NoInstance,
    Refused,
    Registry,
    SyncRegistry,
    Unavailable,
    connection,
    discovery,
    forks,
    locks,
    threads,
)

from registry.cli.locks import LockHolder
from registry.client import Client
from registry.testing.agent_thread import agent_thread
from registry.testing.process import wait_until
from support.from_consul.consul import ConsulAgent
from support.network.cable import Cable
from support.timing.waiting import until

#: For a lock or a service that must outlast any stall of the machine.
LONG = "60s"


@pytest.fixture(scope="module", params=["registry", pytest.param("consul", marks=pytest.mark.slow)])
def agent(request: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    config = {"session_ttl_min": "1s", "node_meta": {"zone": "a"}}
    if request.param == "consul":
        running: Any = ConsulAgent(tmp_path_factory.mktemp("consul"), config=config)
    else:
        running = agent_thread(config=config)
    with running as agent:
        wait_until(lambda: agent.client.get("/v1/catalog/nodes").json(), "the node in the catalog")
        yield agent.client


def status_of(agent: Client, service_id: str) -> str | None:
    return agent.get("/v1/agent/checks").json().get(f"service:{service_id}", {}).get("Status")


def sessions_of(agent: Client, name: str) -> list[dict[str, Any]]:
    return [each for each in agent.get("/v1/session/list").json() if name in each["Name"]]


# Keys


async def test_keys_are_written_read_and_deleted(registry: Registry, name: str) -> None:
    kv = registry.kv
    odd = f"{name}/ä b?c#d%2F"
    assert (await kv.get(odd), await kv.list(name)) == (None, [])
    assert await kv.put(odd, "ö", flags=7, cas=0)
    assert await kv.put(f"{name}/empty", b"")
    entry = await kv.get(odd)
    assert (entry.key, entry.text, entry.flags) == (odd, "ö", 7)
    assert not await kv.put(odd, "late", cas=0)
    assert not await kv.delete(odd, cas=entry.modify_index + 1)
    assert await kv.put(odd, b"\xff", cas=entry.modify_index)
    assert [each.value for each in await kv.list(name)] == [b"", b"\xff"]
    assert await kv.delete(f"{name}/", recurse=True)
    assert await kv.list(name) == []


async def test_a_watch_goes_on_after_an_outage(
    registry: Registry, agent: Client, cable: Cable, name: str
) -> None:
    watch = registry.kv.watch(name)
    assert await anext(watch) is None
    async with asyncio.TaskGroup() as group:
        changed = group.create_task(anext(watch))
        await until(lambda: b"index=" in cable.sent)
        cable.cut()
        await until(lambda: watch.error)
        agent.kv_put(name, b"1")
        cable.mend()
    assert (changed.result().value, watch.error) == (b"1", "")
    agent.kv_delete(name)
    assert await anext(watch) is None
    await watch.aclose()


async def test_a_write_with_an_unknown_outcome_is_not_repeated(
    registry: Registry, agent: Client, cable: Cable, name: str
) -> None:
    async def lose_the_answer() -> None:
        await until(lambda: agent.kv_get(name))
        cable.cut()
        cable.mend()

    cable.drops_answers = True
    async with asyncio.TaskGroup() as group:
        group.create_task(lose_the_answer())
        with pytest.raises(Unavailable, match="no answer from the agent"):
            await registry.kv.put(name, "1")
    assert cable.sent.count(b"PUT ") == 1


# Services


async def test_a_service_is_found_during_its_block(registry: Registry, name: str) -> None:
    found = registry.discover(name, tag="a")
    with pytest.raises(NoInstance, match=f"{name} has no healthy instance with the tag a"):
        await found.pick()
    async with (
        registry.service(name, port=81, ttl=LONG),
        registry.service(name, port=80, address="::1", tags=["a"], meta={"v": "1"}, ttl=LONG),
    ):
        one = await found.pick(wait=LONG)
        assert await found.instances() == (one,)
        assert (one.id, one.meta) == (f"{name}-{socket.gethostname()}-80", {"v": "1"})
        assert (one.url(), one.url("/a")) == ("http://[::1]:80", "http://[::1]:80/a")

    async def is_gone() -> bool:
        return not await found.instances()

    await until(is_gone)


async def test_heartbeats_carry_the_result_of_the_check(
    registry: Registry, agent: Client, name: str
) -> None:
    answers = {"healthy": False}

    def output() -> str:
        return agent.get("/v1/agent/checks").json()[f"service:{name}"]["Output"]

    async with registry.service(name, id=name, ttl="60ms", check=lambda: answers["healthy"]):
        assert status_of(agent, name) == "critical"
        answers["healthy"] = True
        await until(lambda: status_of(agent, name) == "passing")
        answers.clear()
        await until(
            lambda: output().endswith("the application's check raised KeyError; see its log")
        )
        assert status_of(agent, name) == "critical"
    assert status_of(agent, name) is None


async def test_a_service_is_registered_late_and_again(
    registry: Registry, agent: Client, cable: Cable, name: str
) -> None:
    cable.cut()
    async with registry.service(name, id=name, ttl="60ms"):
        cable.mend()
        await until(lambda: status_of(agent, name) == "passing")
        agent.put(f"/v1/agent/service/deregister/{name}")
        await until(lambda: status_of(agent, name) == "passing")


async def test_the_last_worker_deregisters_the_instance(
    registry: Registry, agent: Client, cable: Cable, name: str, tmp_path: Path
) -> None:
    async with registry.service(name, id=name, ttl=LONG):
        async with Registry(cable.address) as worker, worker.service(name, id=name, ttl=LONG):
            pass
        assert b"/deregister/" not in cable.sent
    assert (status_of(agent, name), list((tmp_path / "cache").iterdir())) == (None, [])


async def test_a_successor_in_another_container_stays_registered(
    registry: Registry, agent: Client, name: str, tmp_path: Path
) -> None:
    async with Registry(agent.settings.address, cache_dir=tmp_path) as new, AsyncExitStack() as run:
        async with registry.service(name, id=name, ttl="1h"):
            await run.enter_async_context(new.service(name, id=name, ttl="1h"))
        assert status_of(agent, name) == "passing"
    assert status_of(agent, name) is None


async def test_a_service_passes_once_its_port_is_open(
    registry: Registry, agent: Client, name: str
) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        options = {"id": name, "port": server.getsockname()[1], "ttl": "1h", "wait_for_port": True}
        async with registry.service(name, **options):
            assert status_of(agent, name) == "critical"
            server.listen()
            await until(lambda: status_of(agent, name) == "passing")
            async with registry.service(name, **options):  # a second process that fails to start
                pass
            assert status_of(agent, name) == "passing"
    assert status_of(agent, name) is None


async def test_an_invalid_service_is_refused(registry: Registry, name: str) -> None:
    with pytest.raises(Refused, match=r"400: .*Meta"):
        async with registry.service(name, meta={"no spaces": ""}):
            pass


async def test_discovery_answers_from_memory_and_is_bounded(
    agent: Client, cable: Cable, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery, "FOLLOWED_MAX", 1)
    agent.put("/v1/agent/service/register", json_body={"Name": name, "Port": 80})
    async with Registry(cable.address, timeout=0) as registry:
        await registry.discover("other").instances()
        await registry.discover(name).pick(wait=LONG)
        cable.cut()
        assert (await registry.discover(name).pick()).url() == "http://127.0.0.1:80"
        with pytest.raises(Unavailable):
            await registry.discover("other").instances()


def register(agent: Client, name: str, id: str, status: str, **fields: Any) -> None:
    service = {"Service": name, "ID": id, **fields}
    check = {"Name": id, "ServiceID": id, "Status": status}
    body = {"Node": name, "Address": "10.0.0.1", "Service": service, "Check": check}
    agent.put("/v1/catalog/register", json_body=body)


async def test_discovery_selects_as_dns_does(registry: Registry, agent: Client, name: str) -> None:
    name = name.upper()
    weights = {"Passing": 5, "Warning": 0}
    for status in ("passing", "warning", "critical"):
        register(agent, name, status, status, Tags=[status.title()], Weights=weights)
    found = await registry.discover(name).instances()
    assert {each.status: each.weight for each in found} == {"passing": 5, "warning": 0}
    assert (await registry.discover(name, tag="WARNING").pick()).id == "warning"


@pytest.mark.parametrize("agent", ["registry"], indirect=True)
async def test_discovery_keeps_an_instance_that_fails_open(
    registry: Registry, agent: Client, name: str
) -> None:
    for status in ("passing", "critical"):
        register(agent, name, "one", status, Meta={"registry-fail-open": "50%"})
    found = await registry.discover(name).pick()
    assert (found.status, found.fails_open) == ("critical", True)


@pytest.mark.parametrize("agent", ["registry"], indirect=True)
def test_discovery_prefers_the_zone_of_the_agent(agent: Client, name: str) -> None:
    for zone in "ab":
        meta = {"registry-prefer-zone": "50%", "zone": zone}
        register(agent, name, zone, "passing", Tags=[zone], Meta=meta)
    with SyncRegistry(agent.settings.address) as registry:
        assert registry.discover(name, tag="b").pick().id == "b"
        found = registry.discover(name)
        assert [each.id for each in found.instances()] == ["a"]
        agent.put("/v1/drains", json_body={"Service": name, "ServiceID": "a"})
        wait_until(lambda: [each.id for each in found.instances()] == ["b"], "the other zone")


def test_a_followed_service_is_read_without_the_clients_thread(
    agent: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(discovery, "FOLLOWED_MAX", 2)
    register(agent, name, "one", "passing")
    with SyncRegistry(agent.settings.address) as registry:
        found = registry.discover(name)
        found.pick(wait=LONG)
        registry.discover("older").instances()
        found.pick()  # a use, so that the other service is dropped for a third one
        registry.discover("newer").instances()
        with monkeypatch.context() as patched:
            patched.delattr(threads, "Call")
            assert found.instances() == (registry.discover(name).pick(),)
        register(agent, name, "one", "warning", Weights={"Passing": 1, "Warning": 0})
        register(agent, name, "two", "passing")
        wait_until(lambda: len(found.instances()) == 2, "both instances")
        assert {found.pick().id for _ in range(50)} == {"two"}
    with pytest.raises(RuntimeError, match="closed"):
        found.pick()


async def test_discovery_says_when_it_is_not_current(
    cable: Cable, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = [0.0]
    monkeypatch.setattr(connection, "now", lambda: clock[0])
    async with Registry(cable.address) as registry:
        found = registry.discover(name)
        assert (await found.instances(), found.error) == ((), "")
        clock[0] = 21
        assert found.error == "no answer from the agent for 21 s"
        clock[0] = 0
        cable.cut()
        await until(lambda: found.error)
        with pytest.raises(NoInstance, match="as far as is known"):
            await found.pick()
        cable.mend()
        await until(lambda: not found.error)
    assert found.error == "the client is closed"


# Locks


async def test_holders_take_turns_and_leave_nothing(
    registry: Registry, agent: Client, name: str
) -> None:
    steps: list[int] = []

    async def hold() -> None:
        async with Registry(agent.settings.address) as own, own.lock(name, ttl=LONG) as lock:
            steps.append(lock.fence)
            await registry.kv.get(name)
            steps.append(lock.fence)
        assert not lock.held

    async with asyncio.TaskGroup() as group, registry.lock(name, ttl=LONG):
        for _ in range(2):
            group.create_task(hold())
        async with Registry(agent.settings.address) as other:
            for client in (registry, other):
                with pytest.raises(LockTimeout):
                    async with client.lock(name, wait=0):
                        pass
        assert steps == []
    assert steps == sorted(steps)
    assert len(set(steps)) == 2
    assert (agent.kv_list(name), sessions_of(agent, name)) == ([], [])


async def test_the_waiters_of_one_client_need_no_connections(
    registry: Registry, cable: Cable, name: str
) -> None:
    async def wait() -> None:
        async with registry.lock(name, ttl=LONG):
            pass

    async with asyncio.TaskGroup() as group, registry.lock(name, ttl=LONG, wait=0):
        first, *others = [group.create_task(wait()) for _ in range(20)]
        await registry.kv.put(name, "the waiters have started")
        assert cable.sent.count(b"/session/create") == 1
        for each in others:
            each.cancel()
    assert first.result() is None


async def test_it_is_the_lock_of_the_command_line(
    registry: Registry, agent: Client, name: str
) -> None:
    command = LockHolder(agent, name, agent.put("/v1/session/create").json()["ID"])
    async with registry.lock(name, ttl=LONG):
        assert not command.acquire(0)
        (session,) = sessions_of(agent, name)
        assert (session.get("NodeChecks") or session["Checks"]) == ["serfHealth"]
        assert session["LockDelay"] == 60 * 10**9
    assert command.acquire(0)


@pytest.mark.parametrize("loss", ["session", "key"])
async def test_a_lost_lock_cancels_its_block(
    registry: Registry, agent: Client, name: str, loss: str
) -> None:
    async def hold() -> None:
        async with registry.lock(name, ttl=LONG):
            if loss == "key":
                agent.kv_delete(f"{name}/.lock")
            else:
                agent.put(f"/v1/session/destroy/{sessions_of(agent, name)[0]['ID']}")
            await asyncio.Event().wait()

    with pytest.raises(LockLost, match=r"no longer holds the key|session has ended"):
        await hold()
    assert not asyncio.current_task().cancelling()


async def test_a_lock_is_given_up_11_s_after_the_last_renewal(
    registry: Registry, cable: Cable, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = [0.0]
    held = []
    monkeypatch.setattr(locks, "now", lambda: clock[0])
    monkeypatch.setattr("registry_agent_client.client_rules.locks.RENEWALS_PER_TTL", 1000)

    async def hold() -> None:
        async with registry.lock(name) as lock:
            cable.cut()
            for clock[0] in (10.99, 11.01):
                held.append(lock.held)
            await asyncio.Event().wait()

    with pytest.raises(LockLost, match="not renewed in time"):
        await hold()
    assert held == [True, False]


async def test_renewals_move_the_deadline(
    registry: Registry, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = [0.0]
    monkeypatch.setattr(locks, "now", lambda: clock[0])
    monkeypatch.setattr("registry_agent_client.client_rules.locks.RENEWALS_PER_TTL", 3000)

    def is_held_at(time: float) -> bool:
        before, clock[0] = clock[0], time
        is_held = lock.held
        clock[0] = before
        return is_held

    async with registry.lock(name, ttl=LONG) as lock:
        assert not is_held_at(80)
        clock[0] = 40
        await until(lambda: is_held_at(80))


@pytest.mark.essential
@pytest.mark.slow
async def test_a_holder_without_answers_stops_before_the_next_one_starts(
    registry: Registry, agent: Client, cable: Cable, name: str
) -> None:
    steps = []
    is_held = asyncio.Event()

    async def hold() -> None:
        async with registry.lock(name, ttl="1s"):
            cable.drops_answers = True
            is_held.set()
            try:
                await asyncio.Event().wait()
            finally:
                steps.append("stopped")
                cable.cut()

    async def take_over() -> None:
        await is_held.wait()
        async with Registry(agent.settings.address) as other, other.lock(name):
            steps.append("started")

    async with asyncio.TaskGroup() as group:
        group.create_task(take_over())
        with pytest.raises(LockLost):
            await hold()
    assert steps == ["stopped", "started"]


@pytest.mark.parametrize("error", [TimeoutError, asyncio.CancelledError])
async def test_an_exception_of_the_block_passes_and_frees_the_lock(
    agent: Client, name: str, error: type[BaseException]
) -> None:
    with pytest.raises(error):
        async with (
            Registry(agent.settings.address) as registry,
            registry.service(name, id=name),
            registry.lock(name, ttl=LONG),
        ):
            raise error
    assert (agent.kv_list(name), sessions_of(agent, name), status_of(agent, name)) == ([], [], None)


async def test_a_lock_that_cannot_work_is_refused(registry: Registry, name: str) -> None:
    await registry.kv.put(f"{name}/.lock", "data")
    for ttl, text in ((LONG, "is not a lock"), ("500ms", "Invalid Session TTL")):
        with pytest.raises(Refused, match=text):
            async with registry.lock(name, ttl=ttl):
                pass
    assert (await registry.kv.get(f"{name}/.lock")).text == "data"


# Without an event loop


def test_synchronous_code_has_the_same_calls(agent: Client, name: str) -> None:
    def hold() -> None:
        with registry.lock(name, ttl=LONG) as lock:
            lock.check()
            registry.kv.delete(f"{name}/", recurse=True)
            lock.sleep("1h")

    with SyncRegistry(agent.settings.address) as registry, registry.service(name, port=8, ttl=LONG):
        assert registry.discover(name).pick(wait=LONG) in registry.discover(name).instances()
        watch = registry.kv.watch(name)
        assert next(watch) is None
        assert registry.kv.put(name, "1")
        assert [next(watch)] == [registry.kv.get(name)] == registry.kv.list(name)
        with pytest.raises(LockLost):
            hold()
        with pytest.raises(KeyboardInterrupt), registry.lock(name, ttl=LONG):
            raise KeyboardInterrupt
        assert sessions_of(agent, name) == []
        waiting = threading.Thread(target=list, args=[watch])
        waiting.start()
    waiting.join()
    assert not forks.loops
    with pytest.raises(RuntimeError, match="inside its `with` block"):
        registry.kv.get(name)
