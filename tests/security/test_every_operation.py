"""Each operation of the OpenAPI document with no token, weak tokens and a sufficient token.

The sufficient token has only the permissions of the row. A weak token has all permissions except
one of them, or one of each alternative.
"""

import re
from collections.abc import Callable, Iterator
from functools import cache, partial
from itertools import product
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from registry.agent.gossip import pool_settings
from registry.membership.serf.config import SerfConfig
from registry.testing.process import wait_until
from support.access.guarded import GuardedThread
from support.leaks.canaries import Site, fill, new_site, plant
from support.leaks.cluster import guarded_cluster
from support.leaks.operations import NO_ROW, ROWS, AccessRow
from support.leaks.oracle import NAMED, UNNAMED, OracleRule, parse_needs

#: Operations about the request's own token, which `walk_own_token` sends.
LOGIN, SELF, LOGOUT = "POST /v1/acl/login", "GET /v1/acl/token/self", "POST /v1/acl/logout"


@pytest.mark.always
@patch.object(pool_settings, "SerfConfig", partial(SerfConfig, leave_propagate_delay_ms=1))
def test_each_operation_needs_the_permissions_of_its_row(tmp_path: Path) -> None:
    with guarded_cluster(tmp_path, stabilization="1ms") as (_, follower, _):
        errors = [NO_ROW.format(each) for each in operations_without_row(follower)]
        random = Random(1)
        token_with = cache(lambda text: follower.issue(text).secret)
        site = planted(follower, random)
        walk_own_token(follower, site)
        wait_until(lambda: follower.send("GET /v1/status/ready").status == 200, "its vote")
        for row in ROWS:
            errors += walk(row, follower, site, token_with)
            if row.consumes:
                site = planted(follower, random)
    assert not errors, "\n".join(errors)


def operations_without_row(agent: GuardedThread) -> list[str]:
    paths = agent.ok("GET /v1/openapi.json")["paths"]
    operations = [f"{method.upper()} {path}" for path in paths for method in paths[path]]
    assert len(operations) > 150
    operations.sort(key=lambda each: each.count("{"))  # a row counts for its closest operation
    patterns = {each: re.compile(re.sub(r"\{\w+\}", "[^/]+", each)) for each in operations}
    lines = (LOGIN, SELF, LOGOUT, *(row.line.partition("?")[0] for row in ROWS))
    covered = {
        next((op for op in operations if patterns[op].fullmatch(line)), "") for line in lines
    }
    return sorted({*operations} - covered)


def planted(agent: GuardedThread, random: Random) -> Site:
    index = agent.ok("GET /v1/agent/self")["Stats"]["raft"]["applied_index"]
    site = plant(new_site(random, f"s{index}-"), [agent])
    return {**site, "agent": agent.name, "index": index}


def walk_own_token(agent: GuardedThread, site: Site) -> None:
    login = {"AuthMethod": site["method"], "BearerToken": site["jwt"]}
    assert agent.send(LOGIN, "", {**login, "BearerToken": site["jwt"][:-8]}).status in (403, 500)
    token = agent.ok(LOGIN, "", login)["SecretID"]
    tokens = ("", site["token"], token)
    assert [agent.send(SELF, each, "").status for each in tokens] == [403, 200, 200]
    assert [agent.send(LOGOUT, each, "").status for each in tokens] == [403, 403, 200]


def walk(
    row: AccessRow, agent: GuardedThread, site: Site, token_with: Callable[[str], str]
) -> Iterator[str]:
    line, body, shows = (fill(each, site) for each in (row.line, row.body, row.shows))
    ways = [parse_needs(each) for each in fill(row.needs, site).split("|")]
    weak = {"no token": "", **{f"no {it}": token_with(all_except(*it)) for it in product(*ways)}}
    for name, token in weak.items():
        reply = agent.send(line, token, body)
        expected = row.refused if row.needs else (row.allowed,)
        if shows in reply.text if shows else reply.status not in expected:
            yield f"{row.line} {row.body} with {name}: {reply.status} {reply.text[:200]!r}"
    for needs in ways:
        reply = agent.send(line, token_with("\n".join(only(*need) for need in needs)), body)
        if reply.status != row.allowed or shows not in reply.text:
            yield f"{row.line} {row.body} with its rights: {reply.status} {reply.text[:200]!r}"


def only(resource: str, name: str, access: str) -> str:
    level = access.partition("-")[0]
    is_prefix = access == "write-tree" or name.endswith("/")
    return str(OracleRule(resource, name, is_prefix, level, access == "read-secret"))


def all_except(*needs: list[str]) -> str:
    """Rules that allow everything except these needs, secrets, and writing tokens."""
    rules = [OracleRule(each, "", True, "write") for each in NAMED]
    others = (each for each in UNNAMED if all(each != need[0] for need in needs))
    rules += [OracleRule(each, "", False, "read" if each == "acl" else "write") for each in others]
    for resource, name, access in sorted(set(map(tuple, needs))):
        below = "below" if access == "write-tree" else ""
        rules.append(
            OracleRule(resource, name + below, False, "deny" if access == "read" else "read")
        )
    return "\n".join(map(str, rules))
