"""The state of access control: its replication, lookups in the primary, expiry and backups."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from registry.acl.permissions import ALL_PERMISSIONS, Permissions
from registry.acl.rules import parse_rules
from registry.errors import NoPath, Overloaded, PermissionDenied, PrimaryChanged, Rejected
from registry.features.acl.expiry import delete_expired_tokens
from registry.features.acl.state.bootstrap import BootstrapAcl
from registry.features.acl.state.legacy import ListLegacyTokens
from registry.features.acl.state.policies import DeletePolicy, GetPolicy, SetPolicy
from registry.features.acl.state.tokens import CreateToken, DeleteToken, ListTokens, UpdateToken
from registry.runtime import wall_clock
from registry.runtime.backoff import Backoff
from registry.runtime.supervisor import Supervisor
from registry.server.acl.primary_grants import PrimaryGrants
from registry.server.acl.primary_identity import ACCEPT_FILE, PrimaryIdentity
from registry.server.acl.replication import AclReplication
from registry.server.acl.secondary import SecondaryAcl
from registry.server.acl.settings import AclSettings
from registry.state.acl.grants import PERMISSIONS_TOPIC, Grant, grant_of, permissions_of
from registry.state.acl.replicas import (
    DropReplicas,
    GetReplicas,
    ListAclVersions,
    Replicas,
    StoreReplicas,
)
from registry.state.acl.setup import MANAGEMENT_LINKS, SetUpAcl
from registry.state.base import Command, Query, ReadOptions, ReadResult
from registry.state.changes import Cursor
from registry.state.cluster import CreateIdentity
from registry.state.kv import KvSet
from registry.values.acl import ANONYMOUS_ACCESSOR, AclLink, Policy, Token
from registry.values.text.durations import HOUR
from support.agents.state import Replica
from support.timing.waiting import until

VERSIONS = ListAclVersions(with_tokens=True)


class Datacenter(Replica):
    async def read(self, query: Query, options: ReadOptions) -> ReadResult:
        return ReadResult(index=self.index_of(query), value=self.ask(query))

    async def propose(self, command: Command) -> Any:
        return self.apply(command)

    def token(self, **fields: Any) -> Token:
        token: Token = self.apply(CreateToken(token=Token(**fields)))
        return token

    def denying(self, name: str) -> tuple[AclLink]:
        policy = Policy(name=name, rules='key "a" { policy = "deny" }')
        return (AclLink(self.apply(SetPolicy(policy=policy)).id),)


class Pair:
    """Two datacenters. After each replicated command, no `denied` token may read the key "a"."""

    def __init__(self) -> None:
        self.one = Datacenter()
        self.two = Datacenter()
        self.one.apply(SetUpAcl())
        self.denied: list[Token] = []
        self.now_s = 0.0
        self.failure: Exception | None = None
        self.identity = identity = PrimaryIdentity(
            "dc1", self.one.read, self.two.machine.reader, self._propose, None
        )
        self.replication = AclReplication(
            "dc1", self.one.read, self.two.read, self._propose, identity, with_tokens=True
        )

    async def _propose(self, command: Command) -> None:
        assert self.two.apply(command) is None
        for token in self.denied:
            assert not reads(grant_of(self.two.machine.reader, token.secret_id), "allow")

    async def copy(self) -> None:
        assert await self.replication.copy(self.one.ask(VERSIONS))
        assert self.two.ask(VERSIONS) == self.one.ask(VERSIONS)

    async def read(self, query: Query, options: ReadOptions, token: str) -> ReadResult:
        """Answer as the primary does, also a blocking read, or raise `failure`."""
        with self.one.machine.topics.waiting((PERMISSIONS_TOPIC,)) as changed:
            if options.min_index >= self.one.index_of(query):
                await changed.event.wait()
        if self.failure:
            raise self.failure
        return await self.one.read(query, options)

    @asynccontextmanager
    async def lookups(self, **settings: Any) -> AsyncIterator[PrimaryGrants]:
        chosen = AclSettings(primary="dc1", **settings)
        grants = PrimaryGrants(chosen, self.two.machine, self, lambda: self.now_s)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(grants.run())
            yield grants
            running.cancel()


def reads(grant: Grant | None, default_policy: str = "deny") -> bool:
    return grant is not None and permissions_of(grant, default_policy, "dc2").allows(
        "key", "a", "read"
    )


async def found(grants: PrimaryGrants, secret: str) -> Grant | None:
    await grants.refresh(secret)
    return grants.find(secret)


async def test_a_token_is_never_without_its_denying_policy() -> None:
    pair = Pair()
    one = pair.one
    old = pair.one.denying("name")
    token = one.token(policies=old)
    pair.denied.append(token)
    listing = one.ask(VERSIONS)
    one.apply(UpdateToken(token=replace(token, policies=one.denying("later"))))
    assert not await pair.replication.copy(listing)
    one.apply(UpdateToken(token=token))
    await pair.copy()
    one.apply(DeletePolicy(id=old[0].id))
    new = one.denying("name")
    one.apply(UpdateToken(token=replace(token, policies=new)))
    await pair.copy()
    assert pair.two.ask(GetPolicy(link=AclLink(name="name"))).id == new[0].id


async def test_short_lived_tokens_do_not_delay_the_deletion_of_a_policy() -> None:
    pair = Pair()
    (link,) = pair.one.denying("name")
    await pair.copy()
    pair.one.apply(DeletePolicy(id=link.id))
    brief = pair.one.token()
    listing = pair.one.ask(VERSIONS)
    pair.one.apply(DeleteToken(accessor=brief.accessor_id))
    assert await pair.replication.copy(listing)
    assert pair.two.ask(GetPolicy(link=link)) is None


async def test_a_copied_token_keeps_its_denying_policy_until_it_is_deleted() -> None:
    pair = Pair()
    old = pair.one.denying("old")
    token = pair.one.token(policies=old)
    await pair.copy()
    pair.denied.append(token)
    pair.one.apply(UpdateToken(token=replace(token, policies=pair.one.denying("new"))))
    pair.one.apply(DeletePolicy(id=old[0].id))
    listing = pair.one.ask(VERSIONS)
    pair.one.apply(DeleteToken(accessor=token.accessor_id))
    assert not await pair.replication.copy(listing)
    await pair.copy()


async def test_replication_follows_a_restore_and_leaves_local_tokens() -> None:
    pair = Pair()
    backup = pair.one.dump()
    local = pair.two.token(local=True)
    for number in range(140):
        pair.one.token(local=number < 70)
    await pair.copy()
    assert len(pair.two.ask(ListTokens())) == 72
    pair.one.restore(backup)
    await pair.copy()
    left = {each.accessor_id for each in pair.two.ask(ListTokens())}
    assert left == {ANONYMOUS_ACCESSOR, local.accessor_id}


async def test_a_blank_primary_is_not_followed_until_it_is_restored_or_accepted(
    tmp_path: Path,
) -> None:
    pair = Pair()
    one = pair.one
    two = pair.two
    one.apply(CreateIdentity())
    one.token()
    await pair.identity.establish()
    await pair.copy()
    copied = two.ask(VERSIONS)
    backup = one.dump()

    blank = Datacenter()
    blank.apply_all([CreateIdentity(), SetUpAcl()])
    identity = PrimaryIdentity("dc1", blank.read, two.machine.reader, two.propose, tmp_path)
    replication = AclReplication(
        "dc1", blank.read, two.read, two.propose, identity, with_tokens=True
    )
    async with asyncio.TaskGroup() as group:
        running = group.create_task(replication.run())
        await until(lambda: replication.status.last_error_ms or replication.status.last_success_ms)
        running.cancel()
    assert two.ask(VERSIONS) == copied
    assert not replication.status.running
    assert "primary datacenter dc1 has changed" in replication.status.last_error_message

    first = blank.dump()
    blank.restore(backup)
    await identity.validate()
    blank.restore(first)
    (tmp_path / ACCEPT_FILE).write_text("another")
    with pytest.raises(PrimaryChanged) as changed:
        await identity.establish()
    (tmp_path / ACCEPT_FILE).write_text(changed.value.found + "\n")
    await identity.establish()
    await identity.validate()


@pytest.mark.parametrize(
    ("policy", "known", "unknown"),
    [
        ("deny", False, False),
        ("allow", True, True),
        ("extend-cache", True, False),
        ("async-cache", True, False),
    ],
)
async def test_down_policies(policy: str, known: bool, unknown: bool) -> None:
    pair = Pair()
    secret = pair.one.token(policies=MANAGEMENT_LINKS).secret_id
    async with pair.lookups(down_policy=policy) as grants:
        assert reads(await found(grants, secret))
        pair.failure = Overloaded()
        with pytest.raises(Overloaded):
            await found(grants, "other")
        pair.failure = NoPath()
        assert reads(await found(grants, secret))
        pair.now_s += 31
        for default in ("allow", "deny"):
            assert reads(await found(grants, secret), default) is known
            assert reads(await found(grants, "other"), default) is unknown


@pytest.mark.parametrize("policy", ["extend-cache", "async-cache"])
async def test_an_outage_of_the_primary_does_not_undo_a_revocation(
    policy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.server.acl.revalidation.PAUSE_S", 0)
    pair = Pair()
    tokens = kept, reduced, deleted = [pair.one.token(policies=MANAGEMENT_LINKS) for _ in range(3)]
    async with pair.lookups(down_policy=policy) as grants:
        for token in tokens:
            assert reads(await found(grants, token.secret_id))
        pair.one.apply(UpdateToken(token=replace(reduced, policies=())))
        pair.one.apply(DeleteToken(accessor=deleted.accessor_id))
        await until(lambda: grants.find(deleted.secret_id) is None)
        pair.failure = NoPath()
        pair.now_s += 3600
        after = [await found(grants, token.secret_id) for token in tokens]
    assert list(map(reads, after)) == [True, False, False]
    assert [each and each.accessor for each in after] == [kept.accessor_id, reduced.accessor_id, ""]


async def test_an_outdated_answer_is_not_extended_if_its_renewal_fails() -> None:
    class FailsAfterTheReport(Pair):
        async def read(self, query: Query, options: ReadOptions, token: str) -> ReadResult:
            answer = await super().read(query, options, token)
            if answer.value == [0]:  # the first cached token is outdated
                self.failure = NoPath()
            return answer

    pair = FailsAfterTheReport()
    token = pair.one.token(policies=MANAGEMENT_LINKS)
    async with pair.lookups() as grants:
        assert reads(await found(grants, token.secret_id))
        pair.one.apply(DeleteToken(accessor=token.accessor_id))
        await until(lambda: pair.failure)
        assert not reads(await found(grants, token.secret_id))


async def test_neither_a_cached_response_nor_the_down_policy_revives_a_replicated_token() -> None:
    pair = Pair()
    token = pair.one.token()
    async with pair.lookups(replicates_tokens=True, down_policy="allow") as grants:
        assert await found(grants, token.secret_id)
        await pair.copy()
        pair.one.apply(DeleteToken(accessor=token.accessor_id))
        await pair.copy()
        pair.failure = NoPath()
        assert await found(grants, token.secret_id) is None


async def test_old_copies_of_tokens_do_not_count_after_replication_is_turned_off() -> None:
    pair = Pair()
    async with pair.lookups() as grants:
        assert await found(grants, pair.two.token().secret_id) is None


@pytest.mark.parametrize(("overdue_s", "grace_s"), [(3000, wall_clock.GRACE_S), (4000, 0.01)])
async def test_the_leader_deletes_expired_tokens(
    overdue_s: int, grace_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wall_clock, "GRACE_S", grace_s)
    state = Datacenter()
    state.apply(SetUpAcl())
    async with asyncio.timeout(10), asyncio.TaskGroup() as group:
        leading = group.create_task(delete_expired_tokens(state.machine, state.propose))
        state.now_ms = 1 << 42  # in the next century
        later = state.apply(CreateToken(token=Token(), ttl_ns=HOUR))
        state.now_ms = wall_clock.now_ms() - (3600 + overdue_s) * 1000
        state.apply_all([CreateToken(token=Token(), ttl_ns=HOUR)] * 70)
        state.now_ms += 3_600_000
        with state.machine.topics.waiting((PERMISSIONS_TOPIC,)) as reaped:
            await reaped.event.wait()
        leading.cancel()
    left = {each.accessor_id for each in state.ask(ListTokens())}
    assert left == {ANONYMOUS_ACCESSOR, later.accessor_id}


def test_change_sinks_get_no_rows_of_access_control() -> None:
    state = Datacenter()
    journal = state.machine.start_recording()
    state.apply(SetUpAcl(master_secret="root"))
    state.apply(DeleteToken(accessor=state.token(policies=state.denying("a")).accessor_id))
    state.apply(KvSet(key=b"a", value=b""))
    assert [cursor.index for cursor, _ in journal.read(Cursor(0, 0), 99)] == [state.index]


@pytest.mark.parametrize("query", [VERSIONS, GetReplicas(kind="token", ids=()), ListLegacyTokens()])
def test_acl_read_does_not_open_secrets(query: Query) -> None:
    with pytest.raises(PermissionDenied):
        query.authorize(Permissions(parse_rules('acl = "read"')), Replica().machine.reader)


@pytest.mark.parametrize(
    "command",
    [
        SetUpAcl(),
        BootstrapAcl(),
        StoreReplicas(replicas=Replicas()),
        DropReplicas(kind="role", ids=()),
    ],
)
def test_no_token_allows_an_internal_command(command: Command) -> None:
    with pytest.raises(PermissionDenied):
        command.authorize(ALL_PERMISSIONS, Replica().machine.reader)


async def test_a_malformed_token_never_gets_the_down_policy() -> None:
    pair = Pair()
    async with pair.lookups(down_policy="allow") as grants:
        pair.failure = NoPath()
        assert reads(await found(grants, "other"))
        pair.failure = None
        assert await found(grants, "\0") is None


@pytest.mark.parametrize(("policy", "is_kept"), [("deny", False), ("extend-cache", True)])
async def test_the_down_policy_applies_while_the_task_of_lookups_fails(
    policy: str, is_kept: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.runtime.supervisor.BACKOFF", Backoff(0.01, 0.01))
    pair = Pair()
    secret = pair.one.token(policies=MANAGEMENT_LINKS).secret_id
    with Supervisor(AsyncMock(return_value=None)).as_current():
        async with asyncio.timeout(10), pair.lookups(down_policy=policy) as grants:
            assert reads(await found(grants, secret))
            pair.now_s += 3600
            pair.failure = LookupError("planted")
            for _ in range(2):  # the lookup that fails, and a lookup during the pause
                assert reads(await found(grants, secret)) == is_kept
            pair.failure = None
            await until(lambda: grants._task_error is None)
            assert reads(await found(grants, pair.one.token(policies=MANAGEMENT_LINKS).secret_id))


def test_a_secondary_creates_local_tokens_only_with_token_replication() -> None:
    def is_forwarded(token: Token, **settings: Any) -> bool:
        two = Datacenter()
        chosen = AclSettings(primary="dc1", **settings)
        secondary = SecondaryAcl(chosen, two.machine, two.propose, AsyncMock(), lambda: "")
        return secondary.is_for_primary(CreateToken(token=token))

    assert is_forwarded(Token(), replicates_tokens=False)
    assert not is_forwarded(Token(local=True), replicates_tokens=True)
    with pytest.raises(Rejected, match="Local tokens are disabled"):
        is_forwarded(Token(local=True), replicates_tokens=False)
