"""The work of a release grows with its change, and the manual's limits can be reached."""

import asyncio
import hashlib
import io
import random
import tarfile
import zlib
from collections.abc import Iterable
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from registry.appconfig.documents import configuration
from registry.appconfig.files.tree_builder import build_tree
from registry.appconfig.revisions.comparison import Merger, RevisionPair, compare, readers_with
from registry.appconfig.revisions.needless_overrides import without_contained
from registry.appconfig.revisions.revision import Override, Revision
from registry.features.appconfig.plan import leader_step, release_splitter
from registry.features.appconfig.store import application_queries as listing
from registry.features.appconfig.store.apply_release import MOVED, ApplyRelease, Prepared
from registry.features.appconfig.store.chunks import CHUNKS, StoreChunk, has_chunks
from registry.features.appconfig.tables import objects
from registry.features.appconfig.tables.objects import Stored
from registry.features.appconfig.tables.repositories import REPOSITORIES
from registry.state.backup.dump import read_dump
from registry.state.level import RaiseLevel
from support.access.guarded import AS_ROOT, guarded_agent
from support.agents.state import Replica
from support.inputs.release_api import APPLY, PLAN, read
from support.upgrades.open_upgrade import founded_at


@pytest.fixture
def merges(monkeypatch: pytest.MonkeyPatch) -> Mock:
    monkeypatch.setattr(configuration, "merge", counted := Mock(wraps=configuration.merge))
    return counted


def case_of(files: dict[str, str], *overrides: Override) -> RevisionPair:
    """The files of `web`, before and after they get the overrides."""
    found = build_tree({path: text.encode() for path, text in files.items()}, sorted(files), {})
    content = found.tree.content_of("web")
    stored = {digest: zlib.compress(data) for digest, data in found.documents.items()}
    return RevisionPair("web", Revision(content), Revision(content, overrides), stored)


@pytest.mark.parametrize("profile", ["", "prod"])
@pytest.mark.parametrize("form", ["k{}={}", 'm{}={{"a": {}}}', "list[{}]={}"])
def test_the_number_of_overrides_does_not_change_the_number_of_merges(
    merges: Mock, form: str, profile: str
) -> None:
    lines = [f"k{n}: 0\nm{n}: {{a: 0}}" for n in range(200)] + [f"list: {[0] * 200}"]
    pairs = (form.format(n, n % 2).split("=") for n in range(200))
    overrides = [Override(name=name, value=value, profile=profile) for name, value in pairs]
    case = case_of({"web/default.yaml": "\n".join(lines), "web/prod.yaml": "p: 1"}, *overrides)
    assert without_contained(case).overrides == tuple(overrides[1::2])
    assert merges.call_count <= 8


@pytest.mark.parametrize("seed", range(40))
def test_the_values_stay_and_each_remaining_override_is_needed(seed: int) -> None:
    rng = random.Random(seed)
    choices = {"db": ['{"pool": 1}', '{"pool": 2}'], "hosts": ["[1, 2]", "[2, 2]"]}
    choices |= {name: ["1", "2"] for name in ("db.pool", "db.size", "hosts[0]", "port", "new")}
    targets = rng.sample([(it, name) for it in ("", "prod", "eu") for name in choices], 6)
    case = case_of(
        {
            "web/default.yaml": "{db: {pool: 1, size: 1}, hosts: [1, 2], port: 1}",
            "web/prod.yaml": "{db: {pool: 2}}",
            "web/eu.yaml": "{port: 2}",
        },
        *(Override(profile=it, name=name, value=rng.choice(choices[name])) for it, name in targets),
    )
    merger = Merger(case)
    kept = without_contained(case)

    def is_same(revision: Revision, override: Override) -> bool:
        return all(
            merger.result(revision, each).values() == merger.result(case.new, each).values()
            for each in readers_with(case.new, override, [])
        )

    assert is_same(kept, Override(name="for all profiles"))
    for each in (it for it in kept.overrides if it.name in ("port", "new") and it.profile):
        fewer = tuple(it for it in kept.overrides if it != each)
        assert not is_same(replace(kept, overrides=fewer), each)


def test_a_set_in_one_profile_merges_no_other(merges: Mock) -> None:
    files = {"web/default.yaml": "a: 0"} | {f"web/p{n}.yaml": f"a: {n}" for n in range(200)}
    found = compare(case_of(files, Override(name="a", value="-1", profile="p7")), 1 << 20)
    assert (found.changed, len(found.unchanged), merges.call_count) == ([("p7",)], 200, 2)


def test_a_comparison_encodes_only_the_changed_values(monkeypatch: pytest.MonkeyPatch) -> None:
    text = "".join(f"k{n}: {n}\nt{n}: text\n" for n in range(200))
    case = case_of({"web/default.yaml": text}, Override(name="k7", value="-1"))
    monkeypatch.setattr(configuration, "json_of", encoded := Mock(wraps=configuration.json_of))
    found = compare(case, 1 << 20)
    assert ([each.name for each in found.changes], encoded.call_count) == (["k7"], 2)


@pytest.mark.parametrize(("old", "new"), [("1", "true"), ("1", '"1"'), ("[1]", "[true]")])
def test_values_that_only_python_calls_equal_are_a_change(old: str, new: str) -> None:
    case = case_of({"web/default.yaml": f"a: {old}"}, Override(name="a", value=new))
    assert [each.name for each in compare(case, 1 << 20).changes] == ["a"]


def applications(count: int) -> dict[str, str]:
    files = {}
    for n in range(count):
        lines = (f"key{key}: value-{n}-{key}\n" for key in range(17))
        files[f"app-{n}/default.yaml"] = "".join(lines)
        files[f"app-{n}/prod.yaml"] = f"db: {{host: db-{n}.example.com}}"
    return files


@pytest.mark.slow
async def test_a_thousand_applications_are_one_release(vault, monkeypatch) -> None:
    # It takes 4 s of CPU time, and any multiple of that on a busy machine.
    monkeypatch.setattr(ApplyRelease, "takes_s", 300.0)
    vault.http.timeout = None
    files = applications(1000)
    files |= {f"app-{n}/{it}.yaml": f"{it}: {n}" for n in range(1000) for it in ("dev", "test")}
    assert (await vault.ok(APPLY, body={"Files": files}))["Number"] == 1
    assert (await read(vault, "app-999", "prod"))["db"] == {"host": "db-999.example.com"}


def noise(seed: object, characters: int) -> str:
    return "x" + hashlib.shake_128(str(seed).encode()).hexdigest(characters)[1:characters]


async def test_the_parsed_form_of_files_does_not_count_as_new_content(vault) -> None:
    text = "".join(f"k{n}: {noise(n, 1000)}\n" for n in range(1700))
    assert 900 << 10 < len(zlib.compress(text.encode())) < 1000 << 10
    await vault.ok(APPLY, body={"Files": {"large/default.yaml": text}})
    assert (await read(vault, "large"))["k1699"] == noise(1699, 1000)


@pytest.fixture
def small_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(release_splitter, "_PREPARED_BYTES_MAX", 20_000)
    monkeypatch.setattr(release_splitter, "_CHUNK_BYTES", 4000)


@pytest.mark.parametrize(("level", "status"), [(6, 400), (7, 200)])
async def test_a_plan_refuses_what_would_not_fit(small_entries, level: int, status: int) -> None:
    whole = {f"app-{n}/noise.txt": noise(n, 7000) for n in range(20)}
    with founded_at(level):
        async with guarded_agent() as agent:
            for line in PLAN, APPLY:
                refused = await agent.send(line, body={"Files": applications(20) | whole})
                assert (refused.status_code, "60 small files" in refused.text) == (400, True)
                assert await agent.status(line, body={"Files": applications(20)}) == status


async def test_large_releases_at_the_same_time_do_not_replace_their_chunks(
    small_entries, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader_step, "_ATTEMPTS", range(1))
    values = {f"team{n}": noise(n, 30_000) for n in range(4)}
    bodies = (
        {"Repository": app, "Files": {f"{app}/default.yaml": f"a: {value}"}}
        for app, value in values.items()
    )
    async with guarded_agent() as agent:
        await asyncio.gather(*(agent.ok(APPLY, body=each) for each in bodies))
        assert {app: (await read(agent, app))["a"] for app in values} == values


def test_chunks_have_no_effect_but_on_their_own_release(small_entries) -> None:
    whole = Prepared(objects={"unused": Stored(noise(0, 30_000).encode())})
    prepared, chunks = release_splitter.packed(whole, 7, {})
    commands = [StoreChunk(number=at, data=each) for at, each in enumerate(chunks)]
    replica = Replica()
    replica.apply_all([RaiseLevel(to=7), *commands, StoreChunk(number=15, data=b"of another")])

    def stored() -> int:
        return len(list(CHUNKS.scan(replica.machine.reader)))

    assert replica.apply(ApplyRelease(prepared=prepared)) == MOVED
    replica.apply_all(commands[:-1])  # as when the leader fails
    assert replica.apply(ApplyRelease(prepared=prepared)) == MOVED
    small = ApplyRelease(prepared=Prepared())
    assert (replica.apply(small).number, stored()) == (1, len(chunks) - 1)
    replica.apply_all(commands)
    assert (replica.apply(ApplyRelease(prepared=prepared)).number, stored()) == (2, 0)


def has_chunk(dump: Iterable[bytes]) -> bool:
    return any(key.startswith(CHUNKS.prefix) for key, _ in read_dump(dump))


async def test_a_snapshot_between_two_chunks_has_none(small_entries, monkeypatch) -> None:
    archives = []
    store = release_splitter.ChunkSender._store

    async def store_and_save(
        sender: release_splitter.ChunkSender, number: int, data: bytes
    ) -> None:
        if number == 1:
            archives.extend(
                [(await agent.send(f"GET snapshot{q}")).content for q in ("", "?stale")]
            )
        await store(sender, number, data)

    monkeypatch.setattr(release_splitter.ChunkSender, "_store", store_and_save)
    async with guarded_agent() as agent:
        await agent.ok("PUT kv/kept", body="1")
        await agent.ok(APPLY, body={"Files": {"a/default.yaml": f"a: {noise(0, 30_000)}"}})
        assert len(archives) == 2
        for archive in archives:
            with tarfile.open(fileobj=io.BytesIO(archive)) as files:
                assert not has_chunk([files.extractfile("state.bin").read()])
        restored = await agent.http.put("/v1/snapshot", content=archives[0], headers=AS_ROOT)
        assert restored.status_code == 200
        assert await agent.status("GET kv/kept") == 200


def test_a_snapshot_of_raft_keeps_the_chunks() -> None:
    replica = Replica()
    replica.apply_all([RaiseLevel(to=7), StoreChunk(number=0, data=b"piece")])
    with closing(replica.machine.snapshot()) as view:
        assert has_chunk(replica.machine.dump(view))


@pytest.mark.parametrize("of_former_leader", [False, True])
async def test_the_leader_deletes_the_chunks_of_a_failed_release(of_former_leader: bool) -> None:
    replica, deleted = Replica(), asyncio.Event()
    replica.apply(RaiseLevel(to=7))

    async def propose(command: StoreChunk) -> None:
        replica.apply(command)
        if not command.data:
            deleted.set()

    sender = release_splitter.ChunkSender(propose)
    with suppress(OSError):
        async with (release_splitter.ChunkSender(propose) if of_former_leader else sender).sent(
            [b"a", b"b"]
        ):
            raise OSError
    assert has_chunks(replica.machine.reader)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(sender.delete_leftovers(replica.machine.reader))
        await deleted.wait()
        task.cancel()
    assert not has_chunks(replica.machine.reader)


async def test_overrides_stay_within_what_level_6_accepts_until_the_finish() -> None:
    changes = [{"Application": "a", "Name": f"k{n}", "Value": "x" * 32760} for n in range(16)]
    for level, status in (6, 400), (7, 200):
        with founded_at(level):
            async with guarded_agent() as agent:
                await agent.ok(APPLY, body={"Files": {"a/default.yaml": "a: 1"}})
                assert await agent.status(APPLY, body={"Set": changes}) == status


async def test_the_limits_of_overrides_count_their_values_as_they_were_given(vault) -> None:
    await vault.ok(APPLY, body={"Files": {"full/default.yaml": "a: 1"}})

    async def status(values: dict[str, str]) -> set[int]:
        changes = [{"Application": "full", "Name": it, "Value": values[it]} for it in values]
        return {await vault.status(line, body={"Set": changes}) for line in (PLAN, APPLY)}

    largest = 'a "line"\n'.ljust(64, "-") * 512
    assert await status({"k0": largest + "-"}) == {400}
    assert await status({f"k{n}": largest for n in range(16)}) == {200}
    assert await status({"more": "x"}) == {400}
    assert (await read(vault, "full"))["k15"] == largest


async def test_a_list_of_applications_reads_their_release_once(monkeypatch):
    async with guarded_agent() as agent:
        await agent.ok(APPLY, body={"Files": applications(20), "Message": "All"})
        monkeypatch.setattr(listing, "get_release", counted := Mock(wraps=listing.get_release))
        listed = await agent.ok("GET release/applications")
    assert ([each["Message"] for each in listed], counted.call_count) == (["All"] * 20, 1)


async def test_a_list_of_applications_reads_their_directory_once(monkeypatch):
    async with guarded_agent() as agent:
        for files in applications(20), applications(21):  # the others now have an older release
            await agent.ok(APPLY, body={"Files": files})
        monkeypatch.setattr(objects, "packed_object", counted := Mock(wraps=objects.packed_object))
        monkeypatch.setattr(REPOSITORIES, "decode", decoded := Mock(wraps=REPOSITORIES.decode))
        assert len(await agent.ok("GET release/applications")) == 21
    assert sum(it.args[1].startswith(objects.TREE) for it in counted.call_args_list) <= 1
    decoded.assert_not_called()
