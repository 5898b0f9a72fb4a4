"""Generated requests with weak tokens leak nothing. `make campaign NAME=leak` sends 20,000."""

import logging
import re
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from itertools import takewhile
from pathlib import Path
from typing import Any

import pytest

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.state.acl.declarations import any_token
from registry.state.key_listings import KvKeys
from registry.state.kv import KvGet, KvSet
from registry.testing.process import wait_until
from support.access.guarded import ROOT
from support.leaks.canaries import SHOWN_BY, fill
from support.leaks.cluster import guarded_cluster
from support.leaks.search import ALL_ROWS, LeakSearch, canaries_in
from support.runs.campaign import size
from support.runs.seeds import seed_from

REQUESTS = size(300, 20_000)
SEED = seed_from("REGISTRY_LEAK_SEED")


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("leaks")


@pytest.fixture(scope="module")
def search(root: Path) -> Iterator[LeakSearch]:
    logger = logging.getLogger("registry")
    level = logger.level
    with guarded_cluster(root) as agents:
        search = LeakSearch(agents, SEED)
        logger.setLevel(logging.DEBUG)
        logger.addHandler(search)
        try:
            search.prepare()
            yield search
        finally:
            logger.removeHandler(search)
            logger.setLevel(level)


def test_weak_tokens_learn_and_change_nothing(search: LeakSearch, root: Path) -> None:
    leaks = search.run(REQUESTS)
    print(f"REGISTRY_LEAK_SEED={SEED}", dict(sorted(search.counts.items())))
    for what, example in sorted(leaks.items()):
        print(f"{what}\n    {example}")
    assert not list(leaks)
    assert all(search.counts[each] for each in ("names judged", "twins", "log lines"))
    audit = (root / "audit.json").read_text().splitlines()
    assert audit
    assert not list(filter(search.has_secret, audit))[:3]


@pytest.mark.parametrize("detour", ["own/../", "own%2F..%2F", "own/%2e%2e/", "own//../../", "/"])
def test_a_name_that_starts_in_the_own_prefix_reaches_nothing_else(
    search: LeakSearch, detour: str
) -> None:
    agent = search.agents[0]
    site = search.sites[0][0]
    kinds = ("key", "service", "node", "session", "query", "event")
    holder = agent.issue("\n".join(f'{each}_prefix "own" {{ policy = "write" }}' for each in kinds))
    before = search.state()
    names = "|".join(SHOWN_BY)
    for row in ALL_ROWS:
        line, found = re.subn(rf"(?<=[/:=])(?=<({names})>)", detour, row.line, count=1)
        # These would create objects in the own prefix.
        if found and not line.startswith(("PUT /v1/kv/", "PUT /v1/event/")):
            reply = agent.send(fill(line, site), holder.secret, fill(row.body, site))
            sent = canaries_in(fill([line, row.body], site))
            assert reply.status != 301 or not row.writes, line
            assert canaries_in(reply.text) <= sent | canaries_in(holder.accessor), line
    assert search.state() == before


def _is_last_handler(search: LeakSearch) -> bool:
    return logging.getLogger("registry").handlers[-1] is search


def test_the_live_log_hides_names_from_a_weak_token(search: LeakSearch) -> None:
    agent = search.agents[0]
    key = search.sites[0][0]["key"]
    for token in (agent.issue('agent_prefix "" { policy = "read" }').secret, ROOT):
        with closing(HTTPConnection(agent.address, timeout=30)) as connection:
            connection.request("GET", f"/v1/agent/monitor?loglevel=debug&token={token}")
            with connection.getresponse() as log:
                wait_until(lambda: not _is_last_handler(search), lambda: "the live log")
                for _ in range(2):  # a request may be logged after its response
                    agent.ok(f"GET /v1/kv/{key}")
                logging.getLogger("registry.test").info("the end")
                text = b"".join(takewhile(lambda line: b"the end" not in line, log)).decode()
        assert ("Request finished" in text, key in text) == (True, token == ROOT)
        wait_until(lambda: _is_last_handler(search), lambda: "its end")


_list_keys = KvKeys.pages_as


def _unfiltered(query: KvKeys, permissions: Permissions, reader: Any) -> Any:
    return _list_keys(query, ALL_PERMISSIONS, reader)


def _only_if_it_exists(query: KvGet, permissions: Permissions, reader: Any) -> None:
    if query.run(reader)[1]:
        permissions.validate("key", query.key, "read")


def _logging(query: KvGet, permissions: Permissions, reader: Any) -> None:
    logging.getLogger("registry.test").debug("read: entry=%s", query.run(reader))


@pytest.mark.parametrize(
    ("kind", "method", "faulty", "line", "report"),
    [
        (KvKeys, "pages_as", _unfiltered, "GET /v1/kv/?keys", "key in the answer"),
        (KvGet, "authorize", _only_if_it_exists, "GET /v1/kv/<key>", "tells existence"),
        (KvGet, "authorize", _logging, "GET /v1/kv/<key>", "secret in the log"),
        (KvSet, "authorize", any_token, "PUT /v1/kv/<key>", "changed"),
    ],
    ids=["name", "existence", "log", "write"],
)
def test_a_planted_leak_is_found(
    search: LeakSearch, kind: type, method: str, faulty: Any, line: str, report: str
) -> None:
    rows = [row for row in ALL_ROWS if row.line in (line, "GET /v1/status/leader")]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kind, method, faulty)
        assert any(what.startswith(report) for _ in range(20) for what in search.run(10, rows))
