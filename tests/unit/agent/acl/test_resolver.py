"""How long a client agent trusts a token, and what it does while no server answers."""

import asyncio
from functools import partial
from typing import Any, cast

import pytest
from msgspec.structs import replace

from registry.acl.permissions import NO_PERMISSIONS
from registry.agent.acl.resolver import TokenResolver
from registry.agent.acl.tokens import AgentTokens
from registry.config.values import Acl, AgentConfig, Tokens
from registry.errors import NoLeader, NotServing, Overloaded, TokenNotFound
from registry.state.acl.grants import Grant, ResolveToken, RuleText
from registry.state.base import ReadOptions, ReadResult
from support.agents.local_agent import SECOND, running
from support.timing.manual_clock import ManualClock

GRANT = Grant("accessor", texts=(RuleText("p", 'operator = "read"'),))


class Cluster:
    """Servers that know the token "t", and the resolver of one agent."""

    def __init__(self, *, server: bool = False, **keys: Any) -> None:
        self.grants = {"t": GRANT}
        self.error: Exception | None = None
        self.has_leader = True
        self.index = 1
        self.answers = asyncio.Event()
        self.answers.set()
        self.clock = ManualClock()
        acl = Acl(enabled=True, default_policy="deny", **keys)
        config = AgentConfig(node_name="n1", server=server, acl=acl)
        #: The age of each token's views while they are cut off from the servers.
        self.ages_s: dict[str, float] = {}
        self.stored: dict[str, tuple[Grant, float]] = {}
        self.resolver = TokenResolver(
            config,
            AgentTokens(acl),
            cast("Any", self),
            clock=self.clock,
            age_in_outage_s=self.ages_s.get,
            stored_grant=self.stored.get,
        )
        self.resolver.grant_changes.subscribe(lambda token: self.stored.pop(token, None))

    async def read(self, query: ResolveToken, options: ReadOptions, token: str = "") -> ReadResult:
        await self.answers.wait()
        if self.error is not None:
            raise self.error
        return ReadResult(
            index=self.index, value=self.grants.get(query.secret), known_leader=self.has_leader
        )

    async def allows(self, token: str = "t") -> bool:
        return (await self.resolver.permissions(token)).allows("operator", "", "read")


@pytest.mark.parametrize("key", ["token_ttl_ns", "policy_ttl_ns", "role_ttl_ns"])
async def test_permissions_are_kept_for_the_shortest_ttl(key: str) -> None:
    """`acl_ttl` is the old name of the first."""
    cluster = Cluster(**{key: 5 * SECOND})
    cluster.grants["t"] = replace(GRANT, has_roles=key == "role_ttl_ns")
    assert await cluster.allows()
    cluster.grants.clear()
    await cluster.clock.advance(4.9)
    assert await cluster.allows()
    await cluster.clock.advance(0.2)
    with pytest.raises(TokenNotFound):
        await cluster.allows()


@pytest.mark.parametrize(
    ("policy", "known", "unknown"),
    [
        ("deny", False, False),
        ("allow", True, True),
        ("extend-cache", True, False),
        ("async-cache", True, False),
    ],
)
async def test_the_down_policy_decides_without_servers(
    policy: str, known: bool, unknown: bool
) -> None:
    """Also under its old name, `acl_down_policy`."""
    cluster = Cluster(down_policy=policy)
    assert await cluster.allows()
    cluster.error = NoLeader()
    await cluster.clock.advance(3600)
    assert (await cluster.allows(), await cluster.allows("other")) == (known, unknown)
    assert not (await cluster.resolver.permissions("other")).allows("acl", "", "read")


@pytest.mark.parametrize(("policy", "allowed"), [("deny", False), ("extend-cache", True)])
async def test_the_state_of_a_server_without_leader_is_a_cache(policy: str, allowed: bool) -> None:
    cluster = Cluster(server=True, down_policy=policy)
    cluster.has_leader = False
    assert await cluster.allows() == allowed


@pytest.mark.parametrize(("policy", "allowed"), [("deny", False), ("extend-cache", True)])
async def test_only_stale_reads_use_a_server_without_leader(policy: str, allowed: bool) -> None:
    cluster = Cluster(down_policy=policy)
    cluster.has_leader = False
    cluster.grants["expired"] = replace(GRANT, expires_ms=1)
    await cluster.clock.advance(1)
    permissions = await cluster.resolver.stale_permissions("t")
    assert permissions.allows("operator", "", "read") == allowed
    for token in "expired", "unknown":
        with pytest.raises(TokenNotFound):
            await cluster.resolver.stale_permissions(token)
    cluster.error = NoLeader()
    assert not await cluster.allows()


@pytest.mark.parametrize("policy", ["allow", "extend-cache"])
async def test_a_stale_read_in_an_election_gets_only_the_reads_of_its_token(policy: str) -> None:
    cluster = Cluster(down_policy=policy)
    cluster.grants["t"] = Grant("a", texts=(RuleText("p", 'acl = "write"'),))
    cluster.has_leader = False
    permissions = await cluster.resolver.stale_permissions("t")
    assert permissions.allows("acl", "", "read")
    assert not permissions.allows("acl", "", "write")
    assert not permissions.allows("agent", "n1", "read")


async def test_a_cut_off_server_does_not_undo_a_known_revocation() -> None:
    cluster = Cluster()
    cluster.grants = {}
    cluster.index = 8
    with pytest.raises(TokenNotFound):
        await cluster.allows()
    cluster.grants = {"t": GRANT}
    cluster.index = 7
    cluster.has_leader = False
    answer = cluster.read

    async def only_stale(query: ResolveToken, options: ReadOptions, token: str) -> ReadResult:
        if options.mode != "stale":
            raise NoLeader
        return await answer(query, options)

    cluster.read = only_stale  # type: ignore[method-assign]
    assert not (await cluster.resolver.stale_permissions("t")).allows("operator", "", "read")
    cluster.index = 8
    assert (await cluster.resolver.stale_permissions("t")).allows("operator", "", "read")


async def test_old_permissions_end_when_a_server_without_leader_has_newer_ones() -> None:
    cluster = Cluster()
    assert await cluster.allows()
    await cluster.clock.advance(3600)
    cluster.grants["t"] = Grant("accessor")
    cluster.has_leader = False
    assert not (await cluster.resolver.stale_permissions("t")).allows("operator", "", "read")
    cluster.error = NoLeader()
    assert not await cluster.allows()


@pytest.mark.parametrize("policy", ["allow", "extend-cache"])
async def test_a_server_that_has_stopped_answering_accepts_no_token(policy: str) -> None:
    cluster = Cluster(server=True, down_policy=policy)
    assert await cluster.allows()
    cluster.error = NotServing()
    with pytest.raises(NotServing):
        await cluster.allows()


async def test_async_cache_answers_first_and_renews_afterwards() -> None:
    cluster = Cluster(down_policy="async-cache")
    async with running(cluster.resolver):
        assert await cluster.allows()
        cluster.grants["t"] = Grant("accessor")
        await cluster.clock.advance(31)
        assert await cluster.allows()
        await cluster.clock.settle()
        assert not await cluster.allows()


async def test_a_cache_hit_learns_of_a_revocation_after_the_ttl(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("registry.agent.acl.resolver.CACHE_HIT_WAIT_S", 3600)
    cluster = Cluster()
    async with running(cluster.resolver):
        assert await cluster.allows()
        cluster.grants.clear()
        await cluster.clock.advance(31)
        with pytest.raises(TokenNotFound):
            await cluster.resolver.permissions("t", for_cache_hit=True)


async def test_a_cache_hit_does_not_wait_for_servers_that_are_away(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Cluster()
    hit = partial(cluster.resolver.permissions, "t", for_cache_hit=True)
    async with running(cluster.resolver):
        before = await hit()
        await cluster.clock.advance(31)
        cluster.error = NoLeader()
        cluster.answers.clear()
        monkeypatch.setattr("registry.agent.acl.resolver.CACHE_HIT_WAIT_S", 0)
        assert await hit() is before
        cluster.answers.set()  # the renewal fails
        await cluster.clock.settle()
        cluster.answers.clear()
        monkeypatch.setattr("registry.agent.acl.resolver.CACHE_HIT_WAIT_S", 3600)
        assert await hit() is before


@pytest.mark.parametrize("policy", ["deny", "allow", "extend-cache", "async-cache"])
async def test_a_cache_hit_gets_no_more_than_was_known_while_views_are_cut_off(policy: str) -> None:
    cluster = Cluster(down_policy=policy)
    hit = partial(cluster.resolver.permissions, "t", for_cache_hit=True)
    async with running(cluster.resolver), asyncio.timeout(10):
        before = await hit()
        await cluster.clock.advance(31)
        cluster.answers.clear()
        cluster.ages_s["t"] = 1
        assert await hit() is (NO_PERMISSIONS if policy == "deny" else before)
        cluster.resolver.forget("t")
        assert await hit() is NO_PERMISSIONS


async def test_a_renewal_that_fails_at_once_extends_nothing_with_the_policy_deny() -> None:
    cluster = Cluster(down_policy="deny")
    async with running(cluster.resolver):
        assert await cluster.allows()
        await cluster.clock.advance(31)
        cluster.error = NoLeader()
        cluster.ages_s["t"] = 0  # the first second of an outage
        assert await cluster.resolver.permissions("t", for_cache_hit=True) is NO_PERMISSIONS


async def test_a_failed_renewal_concerns_only_its_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("registry.agent.acl.resolver.CACHE_HIT_WAIT_S", 3600)
    cluster = Cluster()
    cluster.grants["other"] = GRANT
    hit = partial(cluster.resolver.permissions, for_cache_hit=True)
    async with running(cluster.resolver):
        before = await hit("t")
        _ = await hit("other")
        await cluster.clock.advance(31)
        cluster.error = Overloaded("rpc rate limit exceeded")
        with pytest.raises(Overloaded):
            await hit("t")
        cluster.error = NoLeader()
        assert await hit("t") is before
        cluster.error = None
        cluster.grants = {}
        with pytest.raises(TokenNotFound):
            await hit("other")


async def test_no_outage_extends_a_forgotten_token() -> None:
    cluster = Cluster()
    assert await cluster.allows()
    cluster.resolver.forget("t")
    cluster.error = NoLeader()
    assert not await cluster.allows()


@pytest.mark.parametrize("changes", [1, 2])
async def test_a_changed_token_is_known_again_before_its_next_request(changes: int) -> None:
    """The second change overtakes the answer that the first has asked for."""
    cluster = Cluster()
    read = cluster.read
    arrives = asyncio.Event()

    async def read_slowly(query: ResolveToken, options: ReadOptions, token: str) -> ReadResult:
        found = await read(query, options)
        await arrives.wait()
        return found

    async with running(cluster.resolver):
        assert await cluster.allows()
        cluster.read = read_slowly  # type: ignore[method-assign]
        for number in range(changes):
            cluster.grants["t"] = replace(GRANT, accessor=f"change {number}")
            cluster.resolver.forget("t")
            await cluster.clock.settle()
        arrives.set()
        await cluster.clock.settle()
        cluster.error = NoLeader()
        assert (await cluster.resolver.permissions("t")).accessor == f"change {changes - 1}"


async def test_no_cache_extends_an_expired_token() -> None:
    cluster = Cluster()
    cluster.grants["t"] = replace(GRANT, expires_ms=int(cluster.clock.wall() + 10) * 1000)
    assert await cluster.allows()
    cluster.error = NoLeader()
    for seconds in (11, 60):  # within the TTL, and after it
        await cluster.clock.advance(seconds)
        with pytest.raises(TokenNotFound):
            await cluster.allows()


async def test_a_flood_of_requests_does_not_bring_the_down_policy_into_force() -> None:
    cluster = Cluster(down_policy="allow")
    cluster.error = Overloaded("rpc rate limit exceeded")
    with pytest.raises(Overloaded):
        await cluster.allows("other")


async def test_the_agent_master_token_needs_no_server() -> None:
    """Also under its old names, `agent_master` and `acl_agent_master_token`."""
    cluster = Cluster(tokens=Tokens(agent_recovery="towel"))
    cluster.error = NoLeader()
    permissions = await cluster.resolver.permissions("towel")
    assert permissions.allows("agent", "n1", "write")
    assert not permissions.allows("node", "n1", "write")


def set_waits(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    for name in ("KNOWN_WAIT_S", "OUTAGE_WAIT_S"):
        monkeypatch.setattr(f"registry.agent.acl.resolver.{name}", seconds)


async def test_a_known_token_waits_once_for_silent_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster()
    async with running(cluster.resolver), asyncio.timeout(10):
        assert await cluster.allows()
        await cluster.clock.advance(31)
        cluster.answers.clear()
        for wait_s in (0, 3600):
            set_waits(monkeypatch, wait_s)
            assert (await cluster.resolver.stale_permissions("t")).accessor
            assert await cluster.allows()
        cluster.grants.clear()
        cluster.answers.set()
        await cluster.clock.settle()
        with pytest.raises(TokenNotFound):
            await cluster.allows()


async def test_a_delay_alone_adds_no_permission(monkeypatch: pytest.MonkeyPatch) -> None:
    set_waits(monkeypatch, 0)
    cluster = Cluster(down_policy="allow")
    cluster.grants["t"] = Grant("a", texts=(RuleText("p", 'acl = "read" operator = "read"'),))

    async def readable() -> list[str]:
        cluster.answers.clear()
        found = await cluster.resolver.permissions("t")
        return [each for each in ("acl", "operator", "keyring") if found.allows(each, "", "read")]

    async with running(cluster.resolver):
        assert await cluster.allows()
        await cluster.clock.advance(31)
        assert await readable() == ["operator"]
        cluster.error = NoLeader()
        cluster.answers.set()
        await cluster.clock.settle()
        assert await readable() == ["operator", "keyring"]


async def test_the_policy_deny_waits_for_a_slow_server(monkeypatch: pytest.MonkeyPatch) -> None:
    set_waits(monkeypatch, 0)
    cluster = Cluster(down_policy="deny")
    cluster.stored["t"], cluster.grants["t"] = (GRANT, 0), Grant("accessor")
    cluster.answers.clear()
    async with asyncio.TaskGroup() as group:
        asked = group.create_task(cluster.allows())
        await cluster.clock.settle()
        cluster.answers.set()
    assert not await asked


@pytest.mark.parametrize("policy", ["deny", "extend-cache", "async-cache"])
async def test_a_stored_grant_holds_until_a_server_denies_it(policy: str) -> None:
    cluster = Cluster(down_policy=policy)
    cluster.stored.update(t=(GRANT, 0), revoked=(GRANT, 0))
    with pytest.raises(TokenNotFound):
        await cluster.allows("revoked")
    cluster.error = NoLeader()
    assert await cluster.allows() == (policy != "deny")
    assert not await cluster.allows("revoked")
