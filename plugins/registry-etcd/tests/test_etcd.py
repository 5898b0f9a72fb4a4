"""The engine against a real etcd: the contract, failing members, space, passwords and TLS."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, aclosing, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_etcd import Settings, wire
from registry_etcd.client import EtcdClient
from registry_etcd.layout import SPAN
from registry_etcd.log import EtcdLog
from registry_etcd.member import EtcdError, EtcdRefused, read_quota_bytes
from registry_etcd.messages import message_classes
from registry_etcd.testing import LocalEtcd, encoded, missing

from registry.hooks import AppendRefused, LogTrimmed
from registry.runtime import certificates
from registry.testing.log_engine import LogEngineContract, read_all
from registry.testing.process import AgentProcess

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(bool(missing()), reason=missing()),
    pytest.mark.timeout(90),
]

Opener = Callable[..., EtcdLog]

#: Without this, the size that etcd reports lags behind the writes.
COMMIT = "--backend-batch-limit=1"

USER = {"user": "registry", "password": "sesame"}


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalEtcd]:
    with LocalEtcd(tmp_path_factory.mktemp("etcd")) as running:
        yield running


@pytest.fixture
async def log_on(tmp_path: Path) -> AsyncIterator[Opener]:
    """Opens the test's log on an etcd, with further settings."""
    async with AsyncExitStack() as stack:

        def open_log(etcd: LocalEtcd, **more: Any) -> EtcdLog:
            log = EtcdLog(Settings(**etcd.settings | more), tmp_path.name)
            stack.push_async_callback(log.close)
            return log

        yield open_log


def field_of(message, number, kind):
    return message_classes({"Any": {"f": (number, kind)}})["Any"].FromString(message).f


async def administer(settings: dict[str, Any], method: str, *fields: int | bytes) -> bytes:
    async with aclosing(EtcdClient(Settings(**settings))) as client:
        return await client.call(method, encoded(*fields))


async def compact(etcd: LocalEtcd) -> None:
    header = field_of(await administer(etcd.settings, "KV/Range", b"any"), 1, "bytes")
    await administer(etcd.settings, "KV/Compact", field_of(header, 3, "int64"), True)


async def retried(call: Callable[[], Awaitable[Any]]) -> Any:
    """Repeat a call with a time limit, as a server does."""
    async with asyncio.timeout(30):
        while True:
            with suppress(EtcdError, TimeoutError):
                return await asyncio.wait_for(call(), 1)
            await asyncio.sleep(0.05)


async def follow(log: EtcdLog, position: int) -> list[bytes]:
    while not (found := await log.read(position)):
        await log.wait(position - 1)
    return found


async def begin(log: EtcdLog) -> EtcdLog:
    await log.append(await log.claim("a", 600), 1, [b"1"])
    return log


@pytest.mark.essential
class TestEtcdLog(LogEngineContract):
    @pytest.fixture
    def open_log(self, etcd: LocalEtcd) -> Callable[[str], EtcdLog]:
        return lambda name: EtcdLog(Settings(**etcd.settings), name)


@pytest.mark.essential
async def test_a_slow_follower_reads_mixed_batches_in_order(
    etcd: LocalEtcd, log_on: Opener
) -> None:
    log = await begin(log_on(etcd))
    follower = log_on(etcd)
    await follower.wait(0)
    sizes = [*range(70), 40_000, *[1 << 20, 5] * 5]  # more than a read or the watch holds
    for position, size in enumerate(sizes, 2):
        await log.append(1, position, [bytes(size)])
    await compact(etcd)
    await follower.wait(len(sizes))
    for reader in (follower, log):
        assert [len(entry) for entry in await read_all(reader, 2)] == sizes


async def test_a_trim_of_several_steps_leaves_no_batch(etcd: LocalEtcd, log_on: Opener) -> None:
    log = await begin(log_on(etcd))
    starts = range(2, 2 * SPAN + 600, 256)
    for first in starts:
        await log.append(1, first, [bytes(first % 3 * 100)] * 256)
    await log.trim(starts[-1] - 1)
    for first in starts[:-1]:
        with pytest.raises(LogTrimmed):
            await log.read(first)
    assert len(await log.read(starts[-1])) == 256


async def test_the_watch_answers_reads_but_never_the_end(etcd: LocalEtcd, log_on: Opener) -> None:
    log = await begin(log_on(etcd))
    follower = log_on(etcd)
    await follower.wait(0)
    await log.append(1, 2, [b"2"])
    await follower.wait(1)
    etcd.pause(0)
    try:
        assert await asyncio.wait_for(follower.read(2), 5) == [b"2"]
        other = asyncio.gather(follower.claim("a", 600))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(follower.read(3), 0.1)
    finally:
        etcd.resume(0)
    assert await other == [1]  # the timeout of one call does not cancel another


async def test_a_wait_survives_a_reconnection_at_its_start(etcd: LocalEtcd, log_on: Opener) -> None:
    log = await begin(log_on(etcd))
    member = await log._client.member()
    waiting = asyncio.gather(log.wait(0))
    while not member._watchers:  # noqa: ASYNC110 - an event would wake this task too late
        await asyncio.sleep(0)
    await log._client.leave(member)
    await asyncio.wait_for(waiting, 10)


@pytest.mark.essential
async def test_a_follower_continues_after_a_crash(etcd: LocalEtcd, log_on: Opener) -> None:
    log = await begin(log_on(etcd))
    follower = log_on(etcd)
    await follower.wait(0)
    etcd.kill(0)
    try:
        await follower.wait(1)
        for call in (follower.wait, log.read):
            with pytest.raises(EtcdError, match=etcd.settings["endpoints"][0]):
                await call(1)
    finally:
        etcd.start()
    await log.append(1, 2, [b"2"])
    await compact(etcd)
    await follower.wait(1)
    assert await follower.read(1) == [b"1", b"2"]


@pytest.mark.parametrize("fault", [LocalEtcd.kill, LocalEtcd.pause])
async def test_calls_leave_a_failed_leader(
    tmp_path: Path, log_on: Opener, fault: Callable[[LocalEtcd, int], None]
) -> None:
    with LocalEtcd(tmp_path, 3) as etcd:
        log = await begin(log_on(etcd))
        follower = log_on(etcd)
        leader = etcd.leader()
        for client in (log._client, follower._client):
            while (member := await client.member()).endpoint != etcd.settings["endpoints"][leader]:
                await client.leave(member)
        await follower.wait(0)
        fault(etcd, leader)
        with suppress(AppendRefused):  # an attempt without an answer may have succeeded
            await retried(lambda: log.append(1, 2, [b"2"]))
        assert await retried(lambda: follow(follower, 2)) == [b"2"]
        found, _ = await asyncio.gather(follow(follower, 3), log.append(1, 3, [b"3"]))
        assert found == [b"3"]
        assert await log.claim("a", 600) == 1
        # A migration makes only one attempt, with a new connection.
        assert await log_on(etcd).read(1) == [b"1", b"2", b"3"]


@pytest.mark.essential
async def test_a_member_without_a_quorum_answers_no_read(tmp_path: Path, log_on: Opener) -> None:
    """The other members may have newer entries, before this member misses its leader."""
    with LocalEtcd(tmp_path, 2) as etcd:
        log = await begin(log_on(etcd, endpoints=etcd.settings["endpoints"][:1]))
        etcd.pause(1)
        with pytest.raises((TimeoutError, EtcdError)):
            await asyncio.wait_for(log.read(2), 0.5)


async def test_a_member_without_a_leader_ends_the_wait(tmp_path: Path, log_on: Opener) -> None:
    with LocalEtcd(tmp_path, 2, arguments=["--election-timeout=500"]) as etcd:
        log = await begin(log_on(etcd, endpoints=etcd.settings["endpoints"][:1]))
        await log.wait(0)
        etcd.kill(1)
        await log.wait(1)
        with pytest.raises(EtcdError, match="no leader"):
            await log.read(2)


async def test_a_full_etcd_is_reported_and_recovers(tmp_path: Path, log_on: Opener) -> None:
    with LocalEtcd(tmp_path, arguments=["--quota-backend-bytes=500000"]) as etcd:
        log = await begin(log_on(etcd))
        for entry in (bytes(600_000), b"2"):
            with pytest.raises(EtcdError, match="etcd is out of space"):
                await log.append(1, 2, [entry])
        assert await log.read(1) == [b"1"]
        [alarm] = field_of(await administer(etcd.settings, "Maintenance/Alarm"), 2, ["bytes"])
        disarm = 2
        member = field_of(alarm, 1, "uint64")
        no_space = 1
        await administer(etcd.settings, "Maintenance/Alarm", disarm, member, no_space)
        await log.append(1, 2, [b"2"])


async def write_garbage(log: EtcdLog, count: int) -> None:
    """Overwrite an item with 100 kB at a time, as a leader that renews its claim."""
    for _ in range(count):
        await log.put("item", bytes(100_000), epoch=await log.claim("a", 600))
        if check := log._space._task:
            await check


async def has_history(etcd: LocalEtcd, revision: int) -> bool:
    try:
        await administer(etcd.settings, "KV/Range", b"any", b"z", 1, revision)
    except EtcdRefused:
        return False
    return True


async def test_compactions_keep_etcd_within_its_quota(tmp_path: Path, log_on: Opener) -> None:
    with LocalEtcd(tmp_path, arguments=["--quota-backend-bytes=20000000", COMMIT]) as etcd:
        first = await log_on(etcd).put("item", b"")
        await write_garbage(log_on(etcd), 15)
        assert await has_history(etcd, first)  # there is room, so other users keep their history
        await compact(etcd)  # as another program may
        for _ in range(13):  # no leader lasts from one compaction to the next
            await write_garbage(log := log_on(etcd), 18)
            assert not (await log.describe()).warnings


async def test_without_compactions_a_warning_comes_first(tmp_path: Path, log_on: Opener) -> None:
    with LocalEtcd(tmp_path, arguments=["--quota-backend-bytes=8000000", COMMIT]) as etcd:
        log = log_on(etcd, compact=False)
        first = await log.put("item", b"")
        while not (warnings := (await log.describe()).warnings):
            await write_garbage(log, 1)
        assert "of its quota of 8 MiB" in warnings[0]
        assert await has_history(etcd, first)


async def test_the_warning_counts_free_pages_as_etcd_does(tmp_path: Path, log_on: Opener) -> None:
    with LocalEtcd(tmp_path, arguments=["--quota-backend-bytes=8000000", COMMIT]) as etcd:
        log = log_on(etcd, compact=False)
        while not (await log.describe()).warnings:
            await write_garbage(log, 1)
        await compact(etcd)
        assert (await log.describe()).warnings
        await administer(etcd.settings, "Maintenance/Defragment")
        assert not (await log.describe()).warnings


async def test_a_late_quota_is_read_again(etcd: LocalEtcd, log_on: Opener) -> None:
    log = log_on(etcd)
    with patch("registry_etcd.space.read_quota_bytes", side_effect=[TimeoutError, 1]):
        assert [len((await log.describe()).warnings) for _ in range(3)] == [0, 1, 1]


async def enable_authentication(etcd: LocalEtcd) -> None:
    """Add the users root and registry, which has the permissions in the README."""
    for name in (b"root", b"registry"):
        await administer(etcd.settings, "Auth/UserAdd", name, b"sesame", b"")
        await administer(etcd.settings, "Auth/RoleAdd", name)
        await administer(etcd.settings, "Auth/UserGrantRole", name, name)
    read_write = encoded(2, b"/registry-log/", b"/registry-log0")
    await administer(etcd.settings, "Auth/RoleGrantPermission", b"registry", read_write)
    await administer(etcd.settings, "Auth/AuthEnable")


@pytest.fixture
def strict_etcd(tmp_path: Path) -> Iterator[LocalEtcd]:
    """An etcd of 8 MiB that lets only root compact."""
    if not (program := os.environ.get("REGISTRY_TEST_NEW_ETCD")):
        pytest.skip("set REGISTRY_TEST_NEW_ETCD to the program of etcd 3.5.30 or later")
    arguments = ["--quota-backend-bytes=8000000", "--bcrypt-cost=4", COMMIT]
    with LocalEtcd(tmp_path / "_etcd", arguments=arguments, program=program) as etcd:
        yield etcd


async def test_a_refused_compaction_is_reported_before_etcd_grows(
    strict_etcd: LocalEtcd, log_on: Opener
) -> None:
    await enable_authentication(strict_etcd)
    first = await (log := log_on(strict_etcd, **USER)).put("item", b"")
    await log.put("item", b"")
    [warning] = (await log.describe()).warnings
    assert "--auto-compaction-retention" in warning
    root = strict_etcd.settings | USER | {"user": "root"}
    await administer(root, "Auth/UserGrantRole", b"registry", b"root")
    assert not (await log.describe()).warnings
    await administer(root, "KV/Range", b"any", b"z", 1, first)  # asking has removed no history
    await administer(root, "Auth/UserRevokeRole", b"registry", b"root")
    while not (warnings := (await log.describe()).warnings):
        await write_garbage(log, 1)
    assert warnings == (warning,)


async def test_the_user_of_the_readme_is_warned_only_of_a_full_etcd(
    strict_etcd: LocalEtcd, log_on: Opener
) -> None:
    await enable_authentication(strict_etcd)
    log = await begin(log_on(strict_etcd, **USER, compact=False))
    assert not (await log.describe()).warnings
    while not (warnings := (await log.describe()).warnings):
        await write_garbage(log, 1)
    assert "of its quota of 8 MiB" in warnings[0]


@pytest.mark.parametrize("may_compact", [True, False])
async def test_status_warns_if_etcd_refuses_the_compaction(
    strict_etcd: LocalEtcd, tmp_path: Path, may_compact: bool
) -> None:
    await enable_authentication(strict_etcd)
    with agent_on(strict_etcd.settings | USER | {"compact": may_compact}, tmp_path) as agent:
        agent.run("kv", "put", "key", "value")
        output = agent.run("status", status=3 if may_compact else 0)
        assert ("etcd refuses to compact" in output) == may_compact


@pytest.mark.essential
async def test_a_user_with_permissions_for_the_prefix(tmp_path: Path, log_on: Opener) -> None:
    with LocalEtcd(tmp_path, arguments=["--bcrypt-cost=4"]) as etcd:
        log = await begin(log_on(etcd, **USER))
        follower = log_on(etcd, **USER)
        await enable_authentication(etcd)
        await log.append(1, 2, [b"2"])
        assert await follower.read(2) == [b"2"]

        await administer(etcd.settings | USER | {"user": "root"}, "Auth/AuthDisable")
        await administer(etcd.settings, "Auth/AuthEnable")  # all tokens are invalid now
        await follower.wait(1)
        await log.append(1, 3, [b"3"])
        await log.trim(2)
        assert not (await log_on(etcd, **USER, compact=False).describe()).warnings
        twice = etcd.settings["endpoints"] * 2  # probes have no token
        assert await log_on(etcd, **USER, endpoints=twice).read(3) == [b"3"]

        for wrong, remedy in [
            ({}, "set user and password"),
            (USER | {"password": "sesame2"}, "correct user and password"),
            (USER | {"prefix": "/other/"}, "needs the permission readwrite"),
        ]:
            with pytest.raises(EtcdError, match=remedy) as caught:
                await log_on(etcd, **wrong).wait(0)
            assert "sesame" not in str(caught.value)


async def test_a_login_may_take_longer_than_a_call(tmp_path: Path, log_on: Opener) -> None:
    with LocalEtcd(tmp_path, arguments=["--bcrypt-cost=12"]) as etcd:  # a quarter of a second
        await administer(etcd.settings, "Auth/UserAdd", b"root", b"sesame", b"")
        await administer(etcd.settings, "Auth/RoleAdd", b"root")
        await administer(etcd.settings, "Auth/UserGrantRole", b"root", b"root")
        await administer(etcd.settings, "Auth/AuthEnable")
        log = log_on(etcd, user="root", password="sesame")
        assert await retried(lambda: asyncio.wait_for(log.read(1), 0.1)) == []


def agent_on(settings: dict[str, Any], directory: Path) -> AgentProcess:
    (directory / "etcd").symlink_to(Path(wire.__file__).parent)
    config = {"log_engine": "etcd", "plugins": {"settings": {"etcd": settings}}}
    arguments = ["-server", "-bootstrap", f"-plugin-dir={directory}"]
    return AgentProcess(directory / "_agent", arguments=arguments, config=config)


async def test_an_agent_keeps_its_log_in_etcd(etcd: LocalEtcd, tmp_path: Path) -> None:
    with agent_on(etcd.settings, tmp_path) as agent:
        agent.run("kv", "put", "key", "a value to find")
        name = agent.client.get("/v1/operator/log").json()["Name"]
        assert agent.stop() == 0
        assert "Traceback" not in agent.log_tail()
    async with aclosing(EtcdClient(Settings(**etcd.settings))) as client:
        base = f"/registry-log/{name}".encode()
        [pairs] = await client.read(wire.get(base + b"/", base + b"0"))
    assert any(b"a value to find" in pair.value for pair in pairs)


def write_certificates(directory: Path) -> dict[str, str]:
    """Return the settings for a new authority, and a certificate for clients and servers."""
    signer = certificates.new_key()
    key = certificates.new_key()
    day = timedelta(days=1)
    authority = certificates.new_authority(signer, "ca", day)
    public = certificates.public_key(key)
    certificate = certificates.new_certificate(
        authority, signer, public, name="a", lifetime=day, dns_names=[], addresses=["127.0.0.1"]
    )
    files = {"ca_file": authority, "cert_file": certificate, "key_file": key}
    directory.mkdir()
    for name, text in files.items():
        (directory / name).write_text(text)
    return {name: str(directory / name) for name in files}


@pytest.mark.essential
async def test_tls_verifies_both_sides(tmp_path: Path, log_on: Opener) -> None:
    good = write_certificates(tmp_path / "good")
    other = write_certificates(tmp_path / "other")
    flags = ["--trusted-ca-file={ca_file}", "--cert-file={cert_file}", "--key-file={key_file}"]
    arguments = ["--client-cert-auth", *(flag.format(**good) for flag in flags)]
    with LocalEtcd(tmp_path, arguments=arguments) as etcd:
        await (await begin(log_on(etcd, **good))).wait(0)
        [url] = etcd.settings["endpoints"]
        read_quota = partial(read_quota_bytes, url, Settings(**etcd.settings | good))
        assert await retried(lambda: asyncio.to_thread(read_quota)) == 2 << 30
        for wrong, reason in [
            (good | {"ca_file": other["ca_file"]}, "CERTIFICATE_VERIFY_FAILED"),
            (good | {"endpoints": [url.replace("127.0.0.1", "localhost")]}, "localhost"),
            (other | {"ca_file": good["ca_file"]}, "the certificates"),
            ({"ca_file": good["ca_file"]}, "the certificates"),
            ({"endpoints": [url.replace("https", "http")]}, "http or https"),
            (good | {"key_file": other["key_file"]}, "cannot use cert_file .* mismatch"),
            (good | {"ca_file": "absent"}, "cannot use ca_file absent: No such file"),
        ]:
            with pytest.raises(EtcdError, match=reason):
                await log_on(etcd, **wrong).read(1)
