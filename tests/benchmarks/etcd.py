"""The rows of keys beside a real etcd, which gets the same load through its gRPC API."""

import signal
import uuid
from typing import Any

from benchmarks import data, scenes
from benchmarks.agents import Agent, Fleet, poll
from benchmarks.programs import Etcd
from benchmarks.rows import Scene, kv
from benchmarks.rows.row import Row
from benchmarks.sides import Side

_KEYS = 200_000
_KEY = "app<<r%200>>/k/<<r>>"


class _Member(Agent):
    """A cluster of one, with etcd's default settings."""

    def arguments(self) -> list[str]:
        return [
            f"--data-dir={self.directory / 'data'}",
            f"--listen-client-urls=http://{self.address}",
            f"--advertise-client-urls=http://{self.address}",
            f"--listen-peer-urls=http://{self.ip}:8300",
            "--logger=zap",
            "--log-level=error",
        ]

    def ready(self) -> Agent:
        poll("etcd", lambda: self.get("/health")["health"] == "true")
        return self


def _start(fleet: Fleet) -> Side:
    if not isinstance(fleet.program, Etcd):
        return scenes.one_server(fleet)
    fleet.agents.append(member := _Member(fleet.program, fleet.bench, "etcd", {}))
    return Side(fleet, member.ready(), member)


def _pair(ours: Row, etcd: Row) -> Row:
    def of(side: Side) -> Row:
        return etcd if isinstance(side.front, _Member) else ours

    return Row(lambda side: of(side).measure(side), lambda side: of(side).prepare(side))


@data.once
def _store(side: Side, key: str, size: int, count: int) -> None:
    batch = 100 if size < 1000 else 1
    job = {"path": key, "body": f"<<r|v>>{data.text_of(size - 12)}", "batch": batch}
    side.prepare(mode="etcd", count=count // batch, conns=8, **job)
    # etcd 3.4 copies a buffer for each read. A bulk load leaves it large, which would favor us.
    side.front.restart(signal.SIGTERM)
    side.front.ready()


def _read(key: str, size: int, count: int, **job: Any) -> Row:
    job = {"mode": "etcd", "path": key, "n": count, "expect": "<<r|v>>", "size": size} | job
    return Row(lambda side: side.load(**job), lambda side: _store(side, key, size, count))


def _write(key: str, value: str, **job: Any) -> Row:
    return Row(lambda side: side.load(mode="etcd", method="PUT", path=key, body=value, **job))


def _get(**job: Any) -> Row:
    return _pair(kv.get(_KEYS, _KEYS, nogzip=True, **job), _read(_KEY, 132, _KEYS, **job))


def _get_large(size: int, count: int, **job: Any) -> Row:
    ours = kv.get_large(size, count, nogzip=True, **job)
    return _pair(ours, _read(f"big{size}/<<r>>", size, count, **job))


def _put(size: int, count: int, **job: Any) -> Row:
    key = f"app<<i%200>>/w{size}/<<i%{count}>>"
    value = f"{uuid.uuid4().hex}<<u>>{data.text_of(size - 48)}"
    return _pair(kv.put(size, count, **job), _write(key, value, **job))


_FOLDER = "app<<r>>/k/"

SCENE = Scene(
    "Keys beside etcd, on one server",
    _start,
    {
        "etcd_get_200k": _get(),
        "etcd_get_200k_paced": _get(rate=500),
        "etcd_get_tree_1000": _pair(
            kv.get_tree(1000, 100, nogzip=True),
            _read(_KEY, 132, _KEYS, path=_FOLDER, n=200, expect=_FOLDER, times=1000, conns=8),
        ),
        "etcd_get_10kb": _get_large(10_000, 4000),
        "etcd_get_256kb": _get_large(256_000, 200, conns=8),
        "etcd_put": _put(132, _KEYS),
        "etcd_put_paced": _put(132, _KEYS, rate=100),
        "etcd_put_txn_16": _pair(
            kv.transaction(16), _write("app0/t/<<i%20000>>", "<<u|v>>", batch=16)
        ),
        "etcd_put_10kb": _put(10_000, 2000),
        "etcd_put_256kb": _put(256_000, 200, conns=8),
    },
)
