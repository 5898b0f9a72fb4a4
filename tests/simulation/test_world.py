"""The simulated operating system keeps the promises that the faults rely on."""

import asyncio
import gc
import random
import socket
from collections.abc import Iterator

import pytest

from registry.storage.store import Batch
from simulation.cluster.store import SimulatedStore, StoreDisk
from simulation.world.files import ROOT, FileSystem
from simulation.world.host import Host
from simulation.world.network import LinkFault, Network
from simulation.world.process import Process
from simulation.world.scheduler import Scheduler
from simulation.world.sockets import Socket


@pytest.fixture
def process() -> Iterator[Process]:
    scheduler = Scheduler(0)
    yield Process(Host(Network(scheduler), "a", "10.0.0.1", clock_rate=2))
    for each in scheduler.processes:
        each.dispose()


def test_a_killed_process_runs_no_further_callback_and_no_finally(process: Process) -> None:
    seen = []

    async def work() -> None:
        try:
            seen.append("began")
            await process.create_future()
        finally:
            seen.append("finally")

    process.spawn(work())
    process.call_soon(seen.append, "next")
    process.interrupt_after(1, process.kill)
    process.scheduler.at(1, process.resume)
    process.scheduler.run()
    gc.collect(1)
    assert seen == ["began"]


def test_timers_follow_the_clock_of_the_host_and_wait_in_a_pause(process: Process) -> None:
    scheduler = process.scheduler
    times = []
    for delay_s in (2, 6):
        process.call_later(delay_s, lambda: times.append(scheduler.now_s))
    scheduler.at(2, process.pause)
    scheduler.at(9, process.resume)
    scheduler.run()
    assert times == [1, 9]


def test_an_exception_fails_the_run(process: Process) -> None:
    process.call_soon(int, "x")
    process.scheduler.run()
    assert "ValueError" in process.scheduler.failure


@pytest.mark.parametrize(("has_power", "end"), [(True, b"."), (False, b"")])
def test_a_connection_keeps_its_order_and_only_a_live_host_ends_it(
    process: Process, has_power: bool, end: bytes
) -> None:
    network = process.host.network
    received = bytearray()
    sender = Process(Host(network, "b", "10.0.0.2"))

    class Receiver(asyncio.Protocol):
        def data_received(self, data: bytes) -> None:
            received.extend(data)

        def eof_received(self) -> None:
            received.extend(b".")

    async def send() -> None:
        stream, _ = await sender.create_connection(asyncio.Protocol, process.host.ip, 80)
        with network.disturbed([(sender.host, process.host)], LinkFault(0.3, 0.3, 1)):
            for number in range(40):
                stream.write(bytes([number]))
                await asyncio.sleep(0.1)
        await asyncio.sleep(10)
        sender.host.has_power = has_power
        sender.kill()

    (listener := Socket(process, socket.SOCK_STREAM)).bind(("", 80))
    process.spawn(process.create_server(Receiver, sock=listener))
    sender.spawn(send())
    process.scheduler.run()
    assert received == bytes(range(40)) + end
    assert process.scheduler.counts["packet lost"]


def test_a_store_keeps_synced_batches_and_a_start_of_the_others() -> None:
    survivors = set()
    for seed in range(20):
        store = SimulatedStore(disk := StoreDisk())
        hashes: dict[bytes | None, int] = {}
        for value in (b"old", b"synced", b"first", b"second"):
            (batch := Batch()).put(b"state", value)
            store.write(batch)
            hashes[value] = store.state_hash
            if value == b"synced":
                store.sync()
        disk.crash(random.Random(seed))
        store = SimulatedStore(disk)
        survivors.add(store.get(b"state"))
        assert [key for key in hashes if hashes[key] == store.state_hash] == [store.get(b"state")]
    assert survivors == {b"synced", b"first", b"second"}


def test_a_file_loses_its_unsynced_end() -> None:
    files = FileSystem(lambda: 0)
    with files.open_file(f"{ROOT}/file", "wb", 0) as file:
        file.write(b"synced")
        files.fsync(file.fileno())
        file.write(b"!")
    files.lose_power(random.Random(0))
    assert files.inodes[f"{ROOT}/file"].content == b"synced"
