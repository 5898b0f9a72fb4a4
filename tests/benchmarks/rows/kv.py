"""Rows that read and write keys, renew sessions and take locks."""

import uuid
from collections.abc import Iterator
from functools import partial
from typing import Any

from benchmarks import data
from benchmarks.generator import Job
from benchmarks.results import Figures, median
from benchmarks.rows.row import Row
from benchmarks.sides import Side


def transport(side: Side, https: bool) -> Job:
    """Return the fields of a job that choose HTTP or HTTPS."""
    if not https:
        return {}
    return {"addr": f"{side.front.ip}:8501", "ca": str(side.bench.directory / "ca.pem")}


def get(stored: int, read: int, query: str = "", *, https: bool = False, **job: Any) -> Row:
    """Read one of the first `read` keys at random, with `stored` keys in the store.

    The response for a single key always comes from the cache, and for several keys never.
    """
    if read > 1:
        query += ("&" if query else "?") + data.UNCACHED

    def measure(side: Side) -> Figures:
        path = f"/v1/kv/app<<r%200>>/k/<<r>>{query}"
        return side.load(
            path=path, n=read, expect='"Value":"<<r|b>>', **transport(side, https) | job
        )

    return Row(measure, lambda side: data.keys(side, stored))


def get_large(size: int, count: int, **job: Any) -> Row:
    """Read one of `count` values of `size` bytes."""

    def measure(side: Side) -> Figures:
        path = f"/v1/kv/big{size}/<<r>>?{data.UNCACHED}"
        return side.load(path=path, n=count, expect='"Value":"<<r|b>>', size=size, **job)

    return Row(measure, lambda side: data.values(side, size, count))


def get_tree(size: int, count: int, **job: Any) -> Row:
    """Read each of `count` trees of `size` keys once. No cache has its response or its rows."""

    def measure(side: Side) -> Figures:
        if (folder := next(_unread_prefixes(side, size), None)) is None:
            raise RuntimeError(f"this row has at most {len(data.TREE_FOLDER)} rounds")
        prefix = f"app<<r%200>>/t{size}-<<r>>/{folder}"
        path = f"/v1/kv/{prefix}?recurse"
        return side.load(path=path, count=count, expect=prefix, times=size, conns=8, **job)

    return Row(measure, lambda side: data.trees(side, count, size))


@data.once
def _unread_prefixes(side: Side, size: int) -> Iterator[str]:
    """Return different prefixes for the same keys, because a server caches rows by their prefix."""
    return (data.TREE_FOLDER[:length] for length in range(len(data.TREE_FOLDER)))


def get_changed_tree(size: int, count: int) -> Row:
    """Write a key, then read its tree of `size` keys. Both count. The other rows are cached."""
    prefix = f"app0/t{size}-0/{data.TREE_FOLDER}"
    job: Job = {"path": f"/v1/kv/{prefix}?recurse", "expect": prefix, "times": size, "n": 1}
    job |= {"writepath": f"/v1/kv/{prefix}<<i%{size}>>", "conns": 1}
    return Row(lambda side: side.load(**job), lambda side: data.trees(side, count, size))


def list_folders(count: int, size: int) -> Row:
    """Write a key, then list `count` folders of `size` keys, as Vault does. Both count."""

    def write_and_list(side: Side, folder: int) -> None:
        side.back.put(f"/v1/kv/vault/f{folder}/{uuid.uuid4()}", b"new")
        if len(side.front.get("/v1/kv/vault/?keys&separator=/")) != count:
            raise RuntimeError("folders are missing")

    def measure(side: Side) -> Figures:
        return median([side.timed(partial(write_and_list, side, n)) for n in range(9)])

    return Row(measure, lambda side: data.folders(side, count, size))


def list_names(count: int, size: int) -> Row:
    """Add, change or delete a key, then list all keys of `list_folders`. Both count."""

    def write_and_list(side: Side, method: str, value: bytes | None) -> None:
        side.back.send(method, "/v1/kv/vault/f0/extra", value)
        names = side.front.get("/v1/kv/vault/?keys")
        if len(names) < count * size or ("vault/f0/extra" in names) != (method == "PUT"):
            raise RuntimeError("the names are incomplete or out of date")

    def measure(side: Side) -> Figures:
        writes = [("PUT", b"added"), ("PUT", b"changed"), ("DELETE", None)] * 3
        return median([side.timed(partial(write_and_list, side, *write)) for write in writes])

    return Row(measure, lambda side: data.folders(side, count, size))


def put(size: int, count: int, *, https: bool = False, **job: Any) -> Row:
    """Write values of `size` bytes that never repeat, to `count` keys in turn."""

    def measure(side: Side) -> Figures:
        mark = uuid.uuid4().hex
        figures = side.load(
            method="PUT",
            path=f"/v1/kv/app<<i%200>>/w{size}/<<i%{count}>>",
            body=f"{mark}<<u>>{data.text_of(size - 48)}",
            expect="true",
            **transport(side, https) | job,
        )
        value = side.front.get_bytes(f"/v1/kv/app1/w{size}/1?raw")
        if not value.startswith(mark.encode()) or len(value) != size:
            raise RuntimeError("a written value did not come back")
        return figures

    return Row(measure)


def transaction(size: int) -> Row:
    """Write `size` keys in one transaction, as the first application."""
    body = data.template({"KV": {"Verb": "set", "Key": "app0/t/<<i%20000>>", "Value": "<<u|b>>"}})
    job: Job = {"method": "PUT", "path": "/v1/txn", "body": body, "batch": size, "n": 1}
    return Row(lambda side: side.load(expect='"Key"', times=size, **job))


def check_and_set() -> Row:
    """Read a counter and write its next value with `?cas`."""
    return Row(lambda side: side.load(mode="cas", path="/v1/kv/app0/cas"))


def renew(**job: Any) -> Row:
    """Renew one of 2,000 sessions."""

    def measure(side: Side) -> Figures:
        ids = data.sessions(side)
        path = "/v1/session/renew/<<r|l>>"
        return side.load(method="PUT", path=path, list=ids, n=len(ids), expect="<<r|l>>", **job)

    return Row(measure, data.sessions)


def lock() -> Row:
    """Eight sessions contend for one lock. An operation is one turn of a holder."""

    def measure(side: Side) -> Figures:
        return side.load(
            mode="lock", path="/v1/kv/app0/lock", list=data.sessions(side)[:8], conns=8
        )

    return Row(measure, data.sessions)
