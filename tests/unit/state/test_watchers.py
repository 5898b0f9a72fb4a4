"""Blocking reads are woken when their answer changes, and get a higher index.

Random commands are applied one by one. Before each, a waiter waits for the topics of every query,
with all arguments that can make a difference. If the answer of a query changed, its waiter must
have been woken, and its index must be higher than every earlier one. Otherwise a client that
remembers an earlier index would miss the change.

A failure prints its seed and the shortest list of commands that reproduces it.
"""

import itertools
import os
import random
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Any

import msgspec
import pytest

from registry.features.acl.state import explain, legacy, login, policies, tokens
from registry.features.appconfig.rollout.check_confirmations import AskedChecks
from registry.features.appconfig.rollout.queries import GetRollout
from registry.features.appconfig.serve.instance_lookup import WatchInstances
from registry.features.appconfig.serve.report_command import CheckReports
from registry.features.appconfig.serve.reported_profiles import ReportedProfiles
from registry.features.appconfig.serve.sources_query import ListWholeFiles, ReadSources
from registry.features.appconfig.serve.status import ListReportedApplications, ReleaseStatus
from registry.features.appconfig.store.application_queries import (
    GetOverrides,
    ListApplications,
    ListRepositories,
)
from registry.features.appconfig.store.commit_results import GetReleaseOrigin, ListCommits
from registry.features.appconfig.store.release_queries import GetRelease, GetSummary, ListReleases
from registry.features.appconfig.tables.reports import bucket_of
from registry.features.appconfig.tables.secrets import ReadSecrets
from registry.features.console.state.health import NodeStates, NodeZones, ServiceStates
from registry.features.console.state.overview import KvCount, LockWaits
from registry.features.console.state.search import CatalogSearch, KvSearch
from registry.features.console.state.times import ChangeTimes
from registry.features.dns.names_below import DottedServices, HasNamesBelow
from registry.features.kv.versions import queries as versions
from registry.features.leases.state import GetLease
from registry.features.mesh.entries import (
    GetConfigEntry,
    ListConfigEntries,
)
from registry.features.queries.definitions import PreparedQuery, ServiceQuery
from registry.features.queries.state import (
    ExecuteQuery,
    ExplainQuery,
    GetQuery,
    HasQueriesBelow,
    ListQueries,
    RunQuery,
)
from registry.features.steering.state import ReadDrains, ReadWeights
from registry.features.timeline.queries import CheckRecords, ReadTimeline
from registry.raft.messages import Entry, EntryKind
from registry.server.skipped_entries import log_failure
from registry.state import locks
from registry.state.acl import grants, replicas
from registry.state.base import Command, Query
from registry.state.catalog import lookup
from registry.state.catalog.addresses import FindAddress
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.coordinates import GetCoordinates, ListCoordinates
from registry.state.catalog.health import (
    AllHealth,
    ChecksInState,
    NodeChecks,
    NodeHealth,
    ServiceChecks,
    ServiceHealth,
)
from registry.state.catalog.queries import (
    CountUsage,
    FindHolder,
    ListInstances,
    ListNodes,
    ListServices,
    NodeServices,
    ServiceNodes,
)
from registry.state.catalog.restarts import CanSpare
from registry.state.catalog.summaries import SumUpServices
from registry.state.cluster import GetOrigin
from registry.state.freeze import GetFreeze
from registry.state.key_listings import KvKeys, KvList
from registry.state.kv import KvGet, KvPurge
from registry.state.level import FEATURE_LEVEL, RaiseLevel
from registry.state.lock_commands import HeldLocks
from registry.state.machine import SCHEMA, StateMachine, encode_command
from registry.state.recent_queries import ChangedAfter
from registry.state.sessions import SessionInfo, SessionList, SessionsOfNode, SessionsWithTtl
from registry.state.subjects import subject_index
from registry.state.txn import TxnRead
from registry.storage.memory import MemoryStore
from registry.values.acl import AclLink
from registry.values.catalog import Service
from support.agents.state import START_MS
from support.inputs.families import REMEDY, family_commands, family_queries
from support.inputs.random_acl import ACL_IDS, ACL_NAMES, ACL_SECRETS, acl_history
from support.inputs.random_commands import (
    KEYS,
    NODE_IDS,
    NODES,
    OVERRIDES,
    PREFIXES,
    RandomCommands,
    query_id,
    session_id,
)
from support.inputs.releases import release_of, report_of
from support.invariants import assert_state
from support.runs.seeds import is_random, seed_from

SEED = seed_from("REGISTRY_WATCHERS_SEED")
HISTORIES = int(os.environ.get("REGISTRY_WATCHERS_HISTORIES", "60" if is_random() else "12"))
COMMANDS_EACH = 60
#: The rarest command is in one of five histories, so only one that is never drawn needs as many.
FURTHER_HISTORIES_MAX = 200

SOME_SERVICES = ("web", "db", "gateway", "unknown")
#: Names of nodes, their ids, and prefixes of ids that match no node, one node or several.
NODE_NAMES = (*NODES[1:], *NODE_IDS[1:], "a", "AA0", "ab", "ab00", "zz")
RACKS: tuple[dict[str, str], ...] = ({}, {"rack": "1"})


def asked(query: type[Query], /, **choices: Sequence[Any]) -> tuple[Query, ...]:
    """The query with every combination of these arguments."""
    return tuple(
        query(**dict(zip(choices, values, strict=True)))
        for values in itertools.product(*choices.values())
    )


#: The tested queries of each type, beside those of `support.inputs.families`.
TESTED_QUERIES: dict[type[Query], tuple[Query, ...]] = {
    KvGet: asked(KvGet, key=KEYS),
    KvList: asked(KvList, prefix=(*PREFIXES, b"a/b/c/d")),
    KvKeys: asked(KvKeys, prefix=PREFIXES, separator=(b"", b"/")),
    ReadDrains: asked(ReadDrains, service=("", "db")),
    ReadWeights: asked(ReadWeights, service=("", "db")),
    KvCount: asked(KvCount),
    # Without keys: the readers of a busy one wake only once a second.
    ReadTimeline: asked(ReadTimeline, kinds=(("check", "lock"), ("service", "leader"))),
    AskedChecks: asked(AskedChecks, node=NODES),
    GetRollout: asked(GetRollout, app=("web",), number=(0, 1, 2)),
    GetSummary: asked(GetSummary, number=(1, 2, 3)),
    ListCommits: asked(ListCommits, commit=("", "aaaa")),
    ListRepositories: asked(ListRepositories),
    ListApplications: asked(ListApplications, app=("", "web")),
    ListReleases: asked(ListReleases, app=("", "web")),
    ReleaseStatus: asked(ReleaseStatus, app=("web", "db")),
    ReportedProfiles: asked(ReportedProfiles, app=("web",), instance=("s1",), node=("", "n1")),
    ListReportedApplications: asked(ListReportedApplications),
    GetOverrides: asked(GetOverrides, app=("web",)),
    ReadSources: asked(
        ReadSources, app=("web",), instance=("", "s1"), node=("n1",), is_node_guessed=(False, True)
    ),
    ListWholeFiles: asked(ListWholeFiles, app=("web",)),
    WatchInstances: asked(WatchInstances, buckets=((bucket_of("s1"),),)),
    HeldLocks: asked(HeldLocks, session=("", *(session_id(number) for number in range(1, 5)))),
    SessionInfo: asked(SessionInfo, id=[session_id(number) for number in range(1, 5)]),
    SessionList: asked(SessionList),
    SessionsOfNode: asked(SessionsOfNode, node=NODES[1:]),
    SessionsWithTtl: asked(SessionsWithTtl),
    ListNodes: asked(ListNodes, node_meta=RACKS, near=("", "n1")),
    ListServices: asked(ListServices, node_meta=RACKS),
    ListInstances: asked(ListInstances, node_meta=RACKS),
    CountUsage: asked(CountUsage),
    ServiceNodes: (
        *asked(ServiceNodes, name=SOME_SERVICES, connect=(False, True)),
        *asked(ServiceNodes, name=("web",), connect=(False, True), tags=(("v1",),)),
        *asked(ServiceNodes, name=("web",), connect=(False, True), node_meta=RACKS[1:]),
    ),
    NodeServices: asked(NodeServices, node=NODE_NAMES),
    HasNamesBelow: asked(HasNamesBelow, kind=("node", "address"), name=("10.in-addr.arpa",)),
    HasQueriesBelow: asked(HasQueriesBelow, name=("web",)),
    DottedServices: [DottedServices()],
    FindAddress: asked(FindAddress, address=("10.0.0.1",)),
    NodeChecks: asked(NodeChecks, node=NODES[1:]),
    ServiceChecks: asked(ServiceChecks, name=SOME_SERVICES, node_meta=RACKS, near=("", "n1")),
    ChecksInState: asked(ChecksInState, state=("any", "passing", "critical"), node_meta=RACKS),
    ServiceHealth: (
        *asked(ServiceHealth, name=SOME_SERVICES, connect=(False, True)),
        *asked(ServiceHealth, name=("web",), connect=(False, True), passing_only=(True,)),
        *asked(ServiceHealth, name=("web",), connect=(False, True), node_meta=RACKS[1:]),
    ),
    SumUpServices: asked(SumUpServices, name=("", *SOME_SERVICES)),
    AllHealth: (AllHealth(), AllHealth(names=("WEB", "db"), passing_only=True)),
    NodeHealth: asked(NodeHealth, node=("", *NODES[1:])),
    ListQueries: asked(ListQueries),
    GetQuery: asked(GetQuery, id=[query_id(number) for number in range(1, 4)]),
    ExplainQuery: asked(ExplainQuery, name=("web", "by-db", query_id(1))),
    ExecuteQuery: asked(ExecuteQuery, name=("web", "by-db", query_id(1)), connect=(False, True)),
    RunQuery: asked(
        RunQuery,
        query=[PreparedQuery(service=ServiceQuery(service=name)) for name in ("web", "db")],
        connect=(False, True),
    ),
    ListCoordinates: asked(ListCoordinates),
    GetCoordinates: asked(GetCoordinates, node=NODES[1:]),
    GetConfigEntry: asked(GetConfigEntry, kind=("ingress-gateway",), name=("gateway", "web")),
    ListConfigEntries: asked(ListConfigEntries, kind=("ingress-gateway", "service-defaults")),
}

ACL_LINKS = (AclLink(ACL_IDS[0]), AclLink(name=ACL_NAMES[0]))
#: Access control shares no table with the rest, so it has histories of its own.
ACL_QUERIES = (
    *asked(grants.ResolveToken, secret=ACL_SECRETS),
    grants.OutdatedGrants(
        proofs=tuple(
            (each, grants.proof_of(grants.token_digest(secret), grants.Grant(each)))
            for each in ACL_IDS
            for secret in ACL_SECRETS
        )
    ),
    *asked(tokens.GetOwnToken, secret=ACL_SECRETS),
    *asked(tokens.GetToken, accessor=ACL_IDS),
    *asked(tokens.GetExpandedToken, accessor=ACL_IDS),
    *asked(explain.GetGrant, accessor=ACL_IDS),
    explain.GetCallerPermissions(),
    *asked(tokens.ListTokens, policy=("", ACL_IDS[0])),
    *asked(policies.GetPolicy, link=ACL_LINKS),
    *asked(policies.GetRole, link=ACL_LINKS),
    *asked(replicas.ListAclVersions, with_tokens=(False, True)),
    *asked(replicas.GetReplicas, kind=("policy", "role", "token"), ids=(ACL_IDS,)),
    *asked(login.GetAuthMethod, name=ACL_NAMES),
    *asked(login.GetBindingRule, id=ACL_IDS),
    policies.ListPolicies(),
    policies.ListRoles(),
    legacy.ListLegacyTokens(),
    login.ListAuthMethods(),
    login.ListOidcMethods(),
    login.ListBindingRules(),
)
ACL_HISTORY = acl_history(random.Random(SEED), 400)

#: Transactions, `GetLease`, the searches and `GetOrigin` do not block.
#: The other queries are about past events.
NEVER_BLOCKING = {
    CanSpare,
    FindHolder,
    GetLease,
    CatalogSearch,
    KvSearch,
    GetOrigin,
    TxnRead,
    ChangedAfter,
    ChangeTimes,
    CheckRecords,
    NodeStates,
    NodeZones,
    ServiceStates,
    LockWaits,
    *(CheckReports, GetReleaseOrigin, GetRelease, ReadSecrets),
    *(versions.ListVersions, versions.FindVersion),
    versions.CompareVersions,
}
#: Queries without an index. They do not block.
WITHOUT_INDEX = {ExplainQuery, ExecuteQuery, RunQuery, DottedServices}
#: The start of the tags of commands that change all indexes, or stop all other commands or reads.
#: "catalog-fail-check" writes by the same function as a registration.
NEVER_DRAWN = (
    *("restore-", "cluster-raise-indexes", "cluster-pass-former-index", "catalog-mark-", "freeze-"),
    "catalog-fail-check",
)


class Watched:
    """A query with its last answer, and the topics that its readers wait for."""

    def __init__(self, query: Query, machine: StateMachine) -> None:
        self.query = query
        self._read(machine)
        self.highest_index = self.index

    def _read(self, machine: StateMachine) -> None:
        self.index, self.answer = self.query.run(machine.reader)
        if (own_index := subject_index(machine.reader, self.query)) is not None:
            self.index = own_index
        further = self.query.further_topics(self.answer)
        if getattr(self.query, "near", ""):
            # The order depends on the current coordinates, which change often and wake no readers.
            self.answer = sorted(map(repr, self.answer))
        self.topics = (*self.query.topics(machine.reader), *further)

    def error(self, machine: StateMachine, *, is_woken: bool, may_fall: bool) -> str:
        """Read again. Returns what a waiting reader would have missed, or ""."""
        answer = self.answer
        topics = self.topics
        index = self.index
        highest = self.highest_index
        self._read(machine)
        self.highest_index = max(highest, self.index)
        if answer != self.answer:
            if not is_woken:
                return "a changed answer woke no reader; call `tx.touch` with a topic of this query"
            if self.index <= highest and type(self.query) not in WITHOUT_INDEX:
                return "the answer changed but its index did not rise"
        if self.index < index and not may_fall:
            return "the index fell"
        if not is_woken and set(topics) != set(self.topics):
            return "readers wait for outdated topics"
        return ""


def errors_after(commands: Sequence[Command], only: Sequence[Query] = ()) -> Iterator[str]:
    """Apply the commands. Yields each change that readers of any query would have missed."""
    machine = StateMachine(MemoryStore(), report=log_failure)
    machine.apply([Entry(10, 1, EntryKind.NOOP)])  # clients never get an index below 1
    watched = [
        Watched(query, machine)
        for query in only or itertools.chain(*TESTED_QUERIES.values(), family_queries())
    ]
    for index, command in enumerate(commands, 11):
        with ExitStack() as stack:
            sleeping = [
                (each, stack.enter_context(machine.topics.waiting(each.topics))) for each in watched
            ]
            machine.apply([Entry(index, 1, EntryKind.COMMAND, encode_command(command))])
        may_fall = isinstance(command, KvPurge)
        for each, waiter in sleeping:
            is_woken = waiter.event.is_set()
            if error := each.error(machine, is_woken=is_woken, may_fall=may_fall):
                yield f"{error}: {each.query}"
    assert_state(machine.reader)


def shortest(commands: list[Command]) -> list[Command]:
    """Remove commands while the others still cause an error."""
    position = len(commands) - 1
    while position >= 0:
        fewer = commands[:position] + commands[position + 1 :]
        if any(errors_after(fewer)):
            commands = fewer
        position -= 1
    return commands


def history(number: int) -> list[Command]:
    made = RandomCommands(random.Random(f"{SEED} {number}"), START_MS)
    return [made.draw(index) for index in range(11, 11 + COMMANDS_EACH)]


def unused_tags(*used: Sequence[Command]) -> set[str]:
    tags = {str(kind.__struct_config__.tag) for kind in SCHEMA.commands}
    used = (*used, family_commands())
    tags -= {command.__struct_config__.tag for commands in used for command in commands}
    return {tag for tag in tags if not tag.startswith(NEVER_DRAWN)}


def histories() -> list[list[Command]]:
    """`HISTORIES` of them, and as many more as this seed needs to draw each command."""
    found = list(map(history, range(HISTORIES)))
    while unused_tags(ACL_HISTORY, *found) and len(found) < HISTORIES + FURTHER_HISTORIES_MAX:
        found.append(history(len(found)))
    return found


@pytest.mark.slow
def test_readers_are_woken_when_their_answer_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # A session that ends releases its locks one by one.
    monkeypatch.setattr(locks, "RELEASED_MAX", 1)
    usual = lookup.PROXIES_MAX
    for number, commands in enumerate(histories()):
        # In every third history, the readers of a service with two proxies wait for any change.
        monkeypatch.setattr(lookup, "PROXIES_MAX", usual if number % 3 else 1)
        if not any(errors_after(commands)):
            continue
        commands = shortest(commands)
        lines = [
            *errors_after(commands),
            f"REGISTRY_WATCHERS_SEED={SEED}, history {number}, after these commands:",
            *(msgspec.json.encode(command).decode() for command in commands),
        ]
        pytest.fail("\n".join(lines), pytrace=False)


def test_readers_of_access_control_are_woken() -> None:
    assert not list(errors_after(ACL_HISTORY, ACL_QUERIES)), f"REGISTRY_WATCHERS_SEED={SEED}"


def test_readers_of_configurations_are_woken() -> None:
    rng = random.Random(SEED)
    commands = [
        release_of({app: values}, overrides=OVERRIDES[:count])
        for app in ("web", "db")
        for values in ({"a": 1}, {"a": 2}, None)
        for count in range(len(OVERRIDES) + 1)
    ]
    queries = [
        *asked(ReadSources, app=("web",), profiles=((), ("p",)), instance=("", "s1")),
        *TESTED_QUERIES[GetOverrides],
        *TESTED_QUERIES[ListApplications],
    ]
    errors = errors_after([RaiseLevel(to=FEATURE_LEVEL), *rng.choices(commands, k=150)], queries)
    assert not list(errors), f"REGISTRY_WATCHERS_SEED={SEED}"


@pytest.mark.parametrize("level", [7, FEATURE_LEVEL])
def test_the_first_and_the_last_report_wake_readers_at_each_level(level: int) -> None:
    commands = [
        RaiseLevel(to=level),
        release_of({"web": {"a": 1}}),
        Register(node="n1", address="10.0.0.1", service=Service(id="s1", name="web")),
        report_of("web", "n1", "s1", release=1),
        RaiseLevel(to=FEATURE_LEVEL),
        Deregister(node="n1"),
    ]
    assert not list(errors_after(commands, [ListReportedApplications()]))


def test_readers_of_each_family_are_woken() -> None:
    commands = [RaiseLevel(to=FEATURE_LEVEL), *family_commands()]
    assert not list(errors_after(commands, family_queries()))


def test_every_query_is_tested() -> None:
    apart = {*map(type, (*ACL_QUERIES, *family_queries())), GetFreeze}  # see `test_freeze.py`
    untested = set(SCHEMA.queries) - set(TESTED_QUERIES) - apart - NEVER_BLOCKING
    assert not untested, f"these queries have no example: {REMEDY}"


def test_every_command_is_used() -> None:
    assert not unused_tags(ACL_HISTORY, *histories()), f"these commands have no example: {REMEDY}"
