"""Watches: when they call their handler, with which data, and how they handle failures."""

import asyncio
import json
from base64 import b64decode
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from registry.agent.facade import AgentFacade
from registry.agent.gossip.events import EVENTS_KEPT, AgentEvent
from registry.agent.local.state import LocalState
from registry.agent.watches.handlers import builtin_watch_handlers
from registry.agent.watches.manager import Watches
from registry.agent.watches.status import HandlerFailed
from registry.errors import ConfigError, NoLeader, Rejected
from registry.hooks import WatchHandler
from registry.http.watch_data import render_watch
from registry.state.base import ReadOptions
from registry.state.catalog.commands import Deregister, Register
from registry.state.kv import KvDelete, KvSet
from registry.testing.api_server import make_facade
from registry.testing.consensus import InstantBackend
from registry.values.catalog import Check, Service
from registry.values.definitions import WatchDefinition
from support.agents.local_agent import make_local, running, service
from support.timing.manual_clock import ManualClock
from support.timing.waiting import until


class Backend(InstantBackend):
    """Commits writes at once; raises `NoLeader` for reads while `down` is set."""

    down = False
    reads = 0

    async def read(self, query: Any, options: ReadOptions, token: str = "") -> Any:
        self.reads += 1
        if self.down:
            raise NoLeader
        return await super().read(query, options)


class Recorder:
    """A handler that records its calls, and waits while `authorizer` is closed."""

    def __init__(self) -> None:
        self.calls: list[tuple[int, Any]] = []
        self.gate = asyncio.Event()
        self.gate.set()
        self.called = asyncio.Event()
        self.at_once = self.most_at_once = 0
        self.failure: Exception | None = None

    def create(self, definition: WatchDefinition) -> Callable[[int, bytes], Awaitable[None]]:
        return self.handle

    async def handle(self, index: int, data: bytes) -> None:
        self.at_once += 1
        self.most_at_once = max(self.most_at_once, self.at_once)
        try:
            self.calls.append((index, json.loads(data)))
            self.called.set()
            await self.gate.wait()
            if self.failure is not None:
                raise self.failure
        finally:
            self.at_once -= 1

    @property
    def data(self) -> list[Any]:
        return [data for _, data in self.calls]

    # Replaces the plugins, where handlers are looked up.
    def watch_handler(self, key: str) -> WatchHandler | None:
        kinds = {kind.key: kind for kind in builtin_watch_handlers()}
        if key == "args":
            return WatchHandler(
                key="args", settings=object, create=lambda _, watch: self.create(watch)
            )
        return kinds.get(key)


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
async def backend() -> Backend:
    """Return a backend whose index is beyond 1, which is the index of an empty table.

    A real log also begins with an entry of the leader.
    """
    made = Backend()
    await put(made, "first", b"")
    return made


@pytest.fixture
def local(clock: ManualClock) -> LocalState:
    return make_local(clock)


@pytest.fixture
def facade(backend: Backend, local: LocalState, recorder: Recorder) -> AgentFacade:
    return make_facade(backend=backend, local=local, plugins=recorder)


@pytest.fixture
def recorder() -> Recorder:
    return Recorder()


@pytest.fixture
def watches(facade: AgentFacade) -> Watches:
    return Watches(facade, render_watch)


def watch(kind: str, **fields: Any) -> WatchDefinition:
    return WatchDefinition(type=kind, args=("handler",), **fields)


async def put(backend: Backend, key: str, value: bytes) -> None:
    await backend.write(KvSet(key=key.encode(), value=value))


async def test_a_key_fires_at_the_start_and_on_each_change(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock
) -> None:
    watches.replace(await watches.prepare([watch("key", key="a")]))
    async with running(watches):
        await clock.settle()
        assert recorder.data == [None]
        await put(backend, "a", b"one")
        await clock.settle()
        await put(backend, "other", b"x")
        await clock.settle()
        await put(backend, "a", b"two")
        await clock.settle()
        await backend.write(KvDelete(key=b"a"))
        await clock.settle()
    values = [None if each is None else each["Value"] for each in recorder.data]
    assert values == [None, "b25l", "dHdv", None]
    assert recorder.data[1] == {
        "Key": "a", "CreateIndex": 2, "ModifyIndex": 2, "LockIndex": 0, "Flags": 0,
        "Value": "b25l", "Session": "",
    }  # fmt: skip
    assert [index for index, _ in recorder.calls][1:3] == [2, 4]


async def test_an_unchanged_result_does_not_fire(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock
) -> None:
    """Adding and removing a key changes the index of its prefix, but the data stays the same."""
    await put(backend, "p/a", b"1")
    watches.replace(await watches.prepare([watch("keyprefix", prefix="p/")]))
    async with running(watches):
        await clock.settle()
        await put(backend, "p/b", b"2")
        await backend.write(KvDelete(key=b"p/b"))
        await clock.settle()
    assert [[each["Key"] for each in data] for data in recorder.data] == [["p/a"]]


async def test_changes_during_a_run_are_merged(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock
) -> None:
    watches.replace(await watches.prepare([watch("key", key="a")]))
    async with running(watches):
        await clock.settle()
        recorder.gate.clear()
        for value in (b"1", b"2", b"3"):
            await put(backend, "a", value)
            await clock.settle()
        recorder.gate.set()
        await clock.settle()
    assert [each and each["Value"] for each in recorder.data] == [None, "MQ==", "Mw=="]
    assert recorder.most_at_once == 1


@pytest.mark.parametrize("outage_s", [3, 100])
async def test_the_handler_runs_soon_after_an_outage(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock, outage_s: int
) -> None:
    backend.down = True
    watches.replace(await watches.prepare([watch("nodes")]))
    async with running(watches):
        await clock.advance(outage_s)
        assert backend.reads <= 3 + 2 * outage_s
        backend.down = False
        await clock.advance(1)
        assert recorder.data == [[]]


async def test_a_handler_that_fails_does_not_end_the_watch(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock
) -> None:
    recorder.failure = RuntimeError("no")
    watches.replace(await watches.prepare([watch("key", key="a")]))
    async with running(watches):
        await clock.settle()
        await put(backend, "a", b"1")
        await clock.settle()
    assert len(recorder.calls) == 2


async def test_a_reload_runs_only_new_watches(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock
) -> None:
    watches.replace(await watches.prepare([watch("key", key="a"), watch("key", key="b")]))
    async with running(watches):
        await clock.settle()
        recorder.gate.clear()
        await put(backend, "a", b"0")
        await clock.settle()
        assert (len(recorder.calls), recorder.at_once) == (3, 1)
        watches.replace(
            await watches.prepare([watch("nodes"), watch("key", key="b"), watch("key", key="a")])
        )
        await clock.settle()
        assert (recorder.data[3:], recorder.at_once) == ([[]], 2)  # the handler of "a" still runs
        watches.replace(await watches.prepare([]))
        await put(backend, "a", b"1")
        await clock.settle()
        assert len(recorder.calls) == 4


async def test_a_reload_makes_a_plugins_handler_again_only_for_a_reason(
    watches, backend, recorder, clock, monkeypatch
):
    made = []
    monkeypatch.setattr(recorder, "create", lambda it: made.append(it.key) or recorder.handle)

    async def reload(keys, **options):
        made.clear()
        wanted = [watch("key", key=each, plugin_handler="args") for each in keys]
        watches.replace(await watches.prepare(wanted, **options))
        await clock.settle()
        return "".join(made)

    async with running(watches):
        assert await reload("ab") == "ab"
        assert await reload("abc", keeps_handlers=True) == "c"
        assert await reload("abc") == "abc"
        recorder.failure = RuntimeError("down")
        await put(backend, "b", b"1")
        await clock.settle()
        assert await reload("abc", keeps_handlers=True) == "b"


async def test_an_edited_watch_waits_for_its_handler_and_others_do_not(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock
) -> None:
    recorder.gate.clear()
    watches.replace(await watches.prepare([watch("key", key="a")]))
    async with running(watches):
        await clock.settle()
        for token in ("second", "third"):
            edited = watch("key", key="a", token=token)
            watches.replace(await watches.prepare([edited, watch("nodes")]))
            await clock.settle()
        await put(backend, "a", b"latest")
        assert (recorder.data, recorder.at_once) == ([None, []], 2)
        recorder.gate.set()
        await clock.settle()
    assert [b64decode(each["Value"]) for each in recorder.data[2:]] == [b"latest"]


async def test_a_bad_reload_leaves_the_watches_running(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock
) -> None:
    watches.replace(await watches.prepare([watch("key", key="a")]))
    async with running(watches):
        await clock.settle()
        with pytest.raises(ConfigError):
            watches.replace(await watches.prepare([watch("nodes"), watch("nope")]))
        await put(backend, "a", b"1")
        await clock.settle()
        assert len(recorder.calls) == 2


@pytest.mark.parametrize(
    ("definition", "text"),
    [
        (watch("key", key="a", state="critical"), "Invalid parameters: [state]"),
        (
            watch("nodes", prefix="p", tags=("t",), passing_only=True),
            "Invalid parameters: [passingonly prefix tag]",
        ),
        (watch("event", stale=True), "Invalid parameters: [stale]"),
        (watch("nope"), "Unsupported watch type: nope"),
        (watch("key"), "Must specify a single key to watch"),
        (watch("checks", service="a", state="b"), "Cannot specify service and state"),
        (watch("key", key="a", filter="Key == a"), "Invalid parameters: [filter]"),
        (WatchDefinition(type="nodes"), "a watch needs args, handler or http_handler_config"),
        (
            WatchDefinition(type="nodes", plugin_handler="pigeon"),
            'there is no watch handler "pigeon"',
        ),
    ],
)
async def test_invalid_watches(watches: Watches, definition: WatchDefinition, text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        watches.replace(await watches.prepare([definition]))
    assert caught.value.reason == text


async def test_mesh_watches_are_ignored_with_a_warning(
    watches: Watches, caplog: pytest.LogCaptureFixture
) -> None:
    assert await watches.prepare([watch("connect_roots")]) == []
    assert "connect_roots" in caplog.text


async def write_web(backend: Backend, status: str, tags: tuple[str, ...] = ("t",)) -> None:
    check = Check(check_id="c", name="c", status=status, service_id="web")
    await backend.write(
        Register(
            node="n2",
            address="10.0.0.2",
            service=Service(id="web", name="web", tags=tags),
            checks=(check,),
        )
    )


async def test_data_of_the_catalogs_types(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock
) -> None:
    await write_web(backend, "passing")
    expected: dict[str, Callable[[Any], bool]] = {
        "services": lambda data: data == {"web": ["t"]},
        "nodes": lambda data: [each["Node"] for each in data] == ["n2"],
        "checks": lambda data: [each["CheckID"] for each in data] == ["c"],
    }
    for kind, is_right in expected.items():
        recorder.calls.clear()
        watches.replace(await watches.prepare([watch(kind)]))
        async with running(watches):
            await clock.settle()
        assert len(recorder.data) == 1
        assert is_right(recorder.data[0])


@pytest.mark.parametrize(
    "definition",
    [
        watch("services", filter="new in ServiceTags"),
        watch("service", service="web", filter="new in Service.Tags"),
        watch("checks", filter="Status == critical"),
        watch("nodes", filter="Address == `10.0.0.2`"),
    ],
    ids=lambda each: each.type,
)
async def test_a_filter_hides_other_items_and_their_changes(
    watches: Watches, backend: Backend, recorder: Recorder, definition: WatchDefinition
) -> None:
    other = Register(node="n3", address="10.0.0.3", service=Service(name="web", tags=("old",)))
    await backend.write(replace(other, checks=(Check(name="c", status="passing"),)))
    watches.replace(await watches.prepare([definition]))
    async with running(watches):
        await until(lambda: recorder.data)
        await backend.write(replace(other, node="n4"))
        await write_web(backend, "critical", ("new",))
        await until(lambda: len(recorder.data) > 1)
    assert list(map(len, recorder.data)) == [0, 1]
    assert "old" not in str(recorder.data)


async def test_an_invalid_filter_is_logged(
    watches: Watches, recorder: Recorder, caplog: pytest.LogCaptureFixture
) -> None:
    watches.replace(await watches.prepare([watch("nodes", filter="Colour == red")]))
    async with running(watches):
        await until(lambda: 'Selector "Colour" is not valid' in caplog.text)
    assert not recorder.data


async def test_a_watch_waits_for_its_datacenter(
    backend: Backend, local: LocalState, recorder: Recorder, clock: ManualClock
) -> None:
    known: dict[str, Backend] = {}
    others = SimpleNamespace(path=known.get)
    facade = make_facade(backend=backend, local=local, plugins=recorder, datacenters=others)
    watches = Watches(facade, render_watch)
    watches.replace(await watches.prepare([watch("key", key="a", datacenter="DC2")]))
    async with running(watches):
        await clock.settle()
        assert not recorder.data
        known["dc2"] = Backend()
        await put(known["dc2"], "a", b"far")
        await clock.advance(20)
    assert [b64decode(each["Value"]) for each in recorder.data] == [b"far"]


@pytest.mark.parametrize(
    ("definition", "gone"),
    [
        pytest.param(watch("nodes"), {}, id="node"),
        pytest.param(watch("service", service="web"), {"service_id": "web"}, id="last-instance"),
        pytest.param(watch("checks", service="web"), {"check_id": "c"}, id="check"),
        pytest.param(watch("checks", state="passing"), {}, id="check-with-its-node"),
    ],
)
async def test_removals_call_the_handler(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock,
    definition: WatchDefinition, gone: dict[str, str],
) -> None:  # fmt: skip
    await write_web(backend, "passing")
    watches.replace(await watches.prepare([definition]))
    async with running(watches):
        await clock.settle()
        assert [len(data) for data in recorder.data] == [1]
        await backend.write(Deregister(node="n2", **gone))
        await clock.settle()
    assert recorder.data[1:] == [[]]


@pytest.mark.parametrize(
    ("fields", "shown"),
    [
        ({}, ["web", "web"]),
        ({"tags": ("t",)}, ["web", "web"]),
        ({"tags": ("t", "none")}, []),
        ({"passing_only": True}, ["web"]),
    ],
)
async def test_a_service_with_its_checks(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock,
    fields: dict[str, Any], shown: list[str],
) -> None:  # fmt: skip
    await write_web(backend, "passing")
    watches.replace(await watches.prepare([watch("service", service="web", **fields)]))
    async with running(watches):
        await clock.settle()
        await write_web(backend, "critical")
        await clock.settle()
    found = [each["Service"]["Service"] for data in recorder.data for each in data]
    assert found == shown


@pytest.mark.parametrize(
    ("fields", "count"), [({"state": "critical"}, 0), ({"service": "web"}, 1), ({}, 1)]
)
async def test_checks_by_state_or_service(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock,
    fields: dict[str, str], count: int,
) -> None:  # fmt: skip
    await write_web(backend, "passing")
    watches.replace(await watches.prepare([watch("checks", **fields)]))
    async with running(watches):
        await clock.settle()
    assert [len(data) for data in recorder.data] == [count]


async def test_each_event_is_passed_once(
    watches: Watches, facade: AgentFacade, recorder: Recorder, clock: ManualClock
) -> None:
    await facade.events.fire(AgentEvent(id="", name="deploy", payload=b"1"))
    watches.replace(await watches.prepare([watch("event", name="deploy")]))
    async with running(watches):
        await clock.settle()
        await facade.events.fire(AgentEvent(id="", name="other"))
        await facade.events.fire(AgentEvent(id="", name="deploy", payload=b"2"))
        await clock.settle()
        await facade.events.fire(AgentEvent(id="", name="deploy", payload=b"3"))
        await clock.settle()
    assert [[each["Payload"] for each in data] for data in recorder.data] == [
        ["MQ=="],
        ["Mg=="],
        ["Mw=="],
    ]


def payloads(recorder: Recorder) -> list[str]:
    return [b64decode(each["Payload"]).decode() for data in recorder.data for each in data]


@pytest.mark.parametrize(
    "fields", [{"name": "deploy"}, {"name": "deploy", "token": "other"}, {}], ids=str
)
async def test_a_reload_passes_no_old_event_and_loses_none(
    watches: Watches, facade: AgentFacade, recorder: Recorder, clock: ManualClock,
    fields: dict[str, str],
) -> None:  # fmt: skip
    watches.replace(await watches.prepare([watch("event", name="deploy")]))
    async with running(watches):
        await facade.events.fire(AgentEvent(id="", name="other", payload=b"unwatched"))
        await clock.settle()
        recorder.gate.clear()
        await facade.events.fire(AgentEvent(id="", name="deploy", payload=b"handled"))
        await clock.settle()
        await facade.events.fire(AgentEvent(id="", name="deploy", payload=b"waiting"))
        watches.replace(await watches.prepare([watch("event", **fields)]))
        await clock.settle()
        recorder.gate.set()
        await clock.settle()
    assert payloads(recorder) == ["handled", "waiting"]


async def test_a_restart_passes_no_event_again(
    facade: AgentFacade, recorder: Recorder, tmp_path: Path
) -> None:
    for count, payload in enumerate((b"before", b"after"), 1):
        # The list still has the first event, as after a join.
        await facade.events.fire(AgentEvent(id="", name="deploy", payload=payload))
        watches = Watches(facade, render_watch, tmp_path)
        watches.replace(await watches.prepare([watch("event", name="deploy")]))
        recorder.called.clear()
        async with running(watches), asyncio.timeout(30):
            await recorder.called.wait()
        assert payloads(recorder) == ["before", "after"][:count]


async def test_other_events_do_not_call_the_handler(
    watches: Watches, facade: AgentFacade, recorder: Recorder, clock: ManualClock
) -> None:
    await facade.events.fire(AgentEvent(id="", name="deploy"))
    watches.replace(await watches.prepare([watch("event", name="deploy")]))
    async with running(watches):
        await clock.settle()
        for _ in range(EVENTS_KEPT):
            await facade.events.fire(AgentEvent(id="", name="other"))
        await clock.settle()
    assert len(recorder.calls) == 1


async def test_a_service_of_this_agent(
    watches: Watches, local: LocalState, recorder: Recorder, clock: ManualClock
) -> None:
    watches.replace(await watches.prepare([watch("agent_service", service_id="web")]))
    async with running(watches):
        await clock.settle()
        assert recorder.calls == []
        for port in (1, 1, 2):
            await local.add_service(service("web", port=port))
            await clock.settle()
    assert [each["Port"] for each in recorder.data] == [1, 2]
    assert all(each["ContentHash"] for each in recorder.data)


@pytest.mark.parametrize("text", ["Bogus ==", "Nope == 2"])
async def test_an_invalid_filter_is_logged_once_and_costs_no_reads(
    watches: Watches, backend: Backend, clock: ManualClock, caplog: pytest.LogCaptureFixture,
    text: str,
) -> None:  # fmt: skip
    watches.replace(await watches.prepare([watch("checks", filter=text)]))
    async with running(watches):
        await until(lambda: "invalid filter" in caplog.text)
        await clock.advance(60)
    assert (caplog.text.count("invalid filter"), backend.reads) == (1, 0)


async def test_a_watch_whose_results_are_rejected_backs_off(
    facade: AgentFacade, backend: Backend, clock: ManualClock
) -> None:
    async def reject(definition: WatchDefinition, value: Any) -> bytes:
        raise Rejected("invalid")

    watches = Watches(facade, reject)
    watches.replace(await watches.prepare([watch("checks")]))
    async with running(watches):
        await clock.advance(60)
    assert 5 < backend.reads < 20


BUSY = HandlerFailed("HTTP status 503", is_transient=True)
BROKEN = HandlerFailed("exit status 1")


@pytest.mark.parametrize(
    ("definition", "failure", "is_repeated"),
    [
        (watch("nodes"), BUSY, True),
        (watch("nodes"), BROKEN, False),
        (watch("event"), BUSY, False),
        (watch("nodes", always_retry=True), BROKEN, True),
        (watch("nodes", always_retry=True), RuntimeError("of a plugin"), True),
    ],
)
async def test_which_failures_are_repeated_until_they_end(
    watches: Watches, recorder: Recorder, clock: ManualClock, caplog: pytest.LogCaptureFixture,
    definition: WatchDefinition, failure: Exception, is_repeated: bool,
) -> None:  # fmt: skip
    recorder.failure = failure
    watches.replace(await watches.prepare([definition]))
    async with running(watches):
        await clock.advance(60)
        failed = len(recorder.calls)
        assert failed in (range(6, 9) if is_repeated else [1])
        recorder.failure = None
        await clock.advance(120)
    assert len(recorder.calls) == failed + is_repeated
    assert caplog.text.count("watch handler failed") == 1


async def test_the_latest_state_replaces_a_state_that_is_retried(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock
) -> None:
    recorder.failure = BUSY
    watches.replace(await watches.prepare([watch("key", key="a")]))
    async with running(watches):
        await clock.settle()
        recorder.gate.clear()
        for value in (b"1", b"2", b"3"):
            await put(backend, "a", value)
            await clock.settle()
        recorder.failure = None
        recorder.gate.set()
        await clock.advance(120)
    assert [each and b64decode(each["Value"]) for each in recorder.data] == [None, b"1", b"3"]
    assert recorder.most_at_once == 1


@pytest.mark.parametrize(("runs", "is_reported"), [(1, False), (2, False), (3, True)])
async def test_three_failures_are_reported_after_five_minutes(
    watches: Watches, recorder: Recorder, clock: ManualClock, runs: int, is_reported: bool
) -> None:
    recorder.failure = BROKEN
    watches.replace(await watches.prepare([watch("key", key="a")]))
    async with running(watches):
        for _ in range(runs):
            watches.rerun_failed()
            await clock.settle()
        await clock.advance(299)
        assert not watches.failing + watches.failed
        await clock.advance(2)
        assert (bool(watches.failing), bool(watches.failed)) == (is_reported, not is_reported)
        watches.replace([])
        await clock.settle()
        assert not watches.failing + watches.failed


@pytest.mark.parametrize("is_edited", [False, True])
async def test_a_handler_that_hangs_is_reported_until_it_ends(
    watches: Watches, backend: Backend, recorder: Recorder, clock: ManualClock, is_edited: bool
) -> None:
    recorder.gate.clear()
    watches.replace(await watches.prepare([watch("key", key="a")]))
    async with running(watches):
        await clock.settle()
        await clock.advance(299)
        recorder.gate.set()  # a slow run is no fault, and does not count towards the next run
        await clock.settle()
        recorder.gate.clear()
        await put(backend, "a", b"1")
        await until(lambda: len(recorder.calls) == 2)
        if is_edited:
            watches.replace(await watches.prepare([watch("key", key="a", always_retry=True)]))
        await clock.settle()
        await clock.advance(299)
        assert not watches.failing + watches.failed
        await clock.advance(2)
        reported = len(watches.failing)
        recorder.gate.set()
        await clock.settle()
        assert (reported, watches.failing + watches.failed) == (1, [])


async def test_retries_outlast_an_outage_and_a_new_default_token(
    watches: Watches, facade: AgentFacade, backend: Backend, recorder: Recorder, clock: ManualClock
) -> None:
    recorder.failure = BUSY
    watches.replace(await watches.prepare([watch("nodes")]))
    async with running(watches):
        await clock.settle()
        backend.down = True
        await facade.acl.tokens.set("default", "new")
        recorder.failure = None
        await clock.advance(5)
    assert recorder.data == [[], []]


async def test_newer_events_wait_for_an_event_that_is_retried(
    watches: Watches, facade: AgentFacade, recorder: Recorder, clock: ManualClock
) -> None:
    recorder.failure = BROKEN
    watches.replace(await watches.prepare([watch("event", always_retry=True)]))
    async with running(watches):
        await clock.settle()
        for payload in (b"1", b"2", b"3"):
            await facade.events.fire(AgentEvent(id="", name="deploy", payload=payload))
            await clock.settle()
        recorder.failure = None
        await clock.advance(120)
    assert payloads(recorder) == ["1", "1", "2", "3"]


@pytest.mark.parametrize("definition", [watch("key", key="/first"), watch("keyprefix", prefix="/")])
async def test_a_slash_before_a_key_is_ignored(
    watches: Watches, recorder: Recorder, clock: ManualClock, definition: WatchDefinition
) -> None:
    watches.replace(await watches.prepare([definition]))
    async with running(watches):
        await clock.settle()
    assert "'Key': 'first'" in str(recorder.data)
