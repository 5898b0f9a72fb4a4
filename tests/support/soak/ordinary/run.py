"""Runs the jobs in threads, and the events between them, and collects what goes wrong."""

import random
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import NamedTuple

import psutil

from support.soak.ordinary import keys, libraries, services
from support.soak.ordinary.cluster import CLIENTS, HOSTS, Cluster, wait
from support.soak.ordinary.events import CLIENT, Events, wait_for_instances, wait_until_ready
from support.soak.ordinary.releases import Releases

_SAMPLE_S = 20

#: A step, and the pause before each repetition, in seconds.
Job = tuple[Callable[[], None], float]


class Footprint(NamedTuple):
    memory_mib: float  # resident, as an operator's limit counts it
    threads: float
    descriptors: float
    children: float


class Run:
    """Starts the cluster and its programs. A finding is recorded, and does not end the run."""

    def __init__(self, cluster: Cluster, targets: dict[str, str], seed: int) -> None:
        self.findings: list[str] = []
        self.samples: dict[str, list[Footprint]] = {host: [] for host in HOSTS}
        self._cluster = cluster

        def rng(name: str) -> random.Random:
            return random.Random(f"{seed} {name}")

        libraries.install_plugins(cluster, targets)
        for host in CLIENTS:
            cluster.flags[host].append("-enable-local-script-checks")
        for host in HOSTS:
            cluster.start(host)
        cluster.create_tokens()
        for host in HOSTS:
            wait_until_ready(cluster, host)
        libraries.define_checks(cluster, targets)
        self._files = {host: services.ServiceFile(cluster, host, rng(host)) for host in CLIENTS}
        self._ledger = keys.Ledger(cluster, rng("ledger"))
        self._watched = keys.WatchedKey(cluster, rng("watched"))
        self._releases = Releases(cluster, rng("releases"))
        self._events = Events(cluster, rng("events"), self._files[CLIENT].broken)
        for host in CLIENTS:
            wait_for_instances(cluster, host)

    def run(self, seconds: float, event_every_s: float) -> None:
        end_s = time.monotonic() + seconds
        with self._jobs():
            for event in self._events:
                time.sleep(max(0, min(event_every_s, end_s - time.monotonic())))
                if time.monotonic() >= end_s:
                    break
                name = event.__name__.replace("_", " ")
                print(time.strftime("%X"), name, flush=True)
                self._attempt(event)
                self._cluster.counts[f"events: {name}"] += 1
                self._attempt(self._assert_all_is_well)
        self._attempt(self._assert_all_is_well)
        logs = self._cluster.root.glob("*/*.log")
        self.findings += [f"a traceback in {it}" for it in logs if b"Traceback" in it.read_bytes()]

    def _assert_all_is_well(self) -> None:
        self._cluster.assert_running()
        self._cluster.repeat("status")
        self._ledger.assert_nothing_is_lost()

    @contextmanager
    def _jobs(self) -> Iterator[None]:
        cluster = self._cluster
        jobs: list[Job] = [
            (self._take_sample, _SAMPLE_S),
            (self._ledger.step, 0.5),
            (self._watched.step, 5),
            (self._releases.step, 10),
            (partial(services.look_up, cluster), 0.5),
            (partial(libraries.look_at_checks, cluster), 5),
        ]
        for host in CLIENTS:
            jobs.append((self._files[host].step, 20))
            jobs.append((keys.HeldLock(cluster, host).step, 3))
            jobs.append((partial(keys.wait_for_slice, cluster, host), 5))
        queries: list[Job] = [(partial(self._watched.query, host), 0.2) for host in HOSTS]
        with self._repeating(queries) as queries_end:
            with self._repeating(jobs):
                yield
            queries_end.set()
            wait(self._watched.write_next)  # so that the queries return

    @contextmanager
    def _repeating(self, jobs: list[Job]) -> Iterator[threading.Event]:
        """Repeat each job until the block ends or sets the event. Each job finishes its step."""
        ends = threading.Event()

        def repeat(step: Callable[[], None], pause_s: float) -> None:
            while not ends.wait(pause_s):
                self._attempt(step)

        threads = [threading.Thread(target=repeat, args=job, daemon=True) for job in jobs]
        for thread in threads:
            thread.start()
        try:
            yield ends
        finally:
            ends.set()
        for thread in threads:
            thread.join()

    def _attempt(self, step: Callable[[], None]) -> None:
        try:
            step()
        except Exception as error:
            self.findings.append(f"{time.strftime('%X')} {error!r}")
            print(time.strftime("%X"), "FINDING", traceback.format_exc(), flush=True)

    def _take_sample(self) -> None:
        """An agent that is being restarted keeps its previous sample."""
        for host, series in self.samples.items():
            sample = series[-1] if series else None
            with suppress(psutil.NoSuchProcess):
                process = psutil.Process(self._cluster.agents[host].pid)
                sample = Footprint(
                    memory_mib=process.memory_info().rss / 2**20,
                    threads=process.num_threads(),
                    descriptors=process.num_fds(),
                    children=len(process.children(recursive=True)),
                )
            assert sample, f"{host} does not run"
            series.append(sample)
