"""Random commands of every type on a few names, so that they affect each other.

`RandomCommands(random.Random(seed))` returns the same commands for the same seed. The commands
already have ids: apply them directly, since `command.stamped` would create new ids. Names are
chosen to collide: some differ only in letter case, and some node ids begin with the name of another
node.
"""

import random
from collections.abc import Callable
from hashlib import sha256
from typing import Any, Final

import msgspec

from registry.api_objects.rollouts import State
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.appconfig.revisions.revision import Override
from registry.features.appconfig.rollout import commands as rollouts
from registry.features.appconfig.rollout.check_confirmations import ConfirmChecks
from registry.features.appconfig.rollout.records import BAKING, CONFIRMING, STARTING, Instance
from registry.features.appconfig.store.branch_heads import RecordCommit
from registry.features.appconfig.store.retention import PurgeRelease
from registry.features.appconfig.tables.commits import Commit
from registry.features.appconfig.tables.objects import OBJECTS
from registry.features.kv.versions.commands import (
    PurgeVersions,
    SetVersioning,
    TidyVersions,
)
from registry.features.kv.versions.restore_keys import RestoreKeys
from registry.features.kv.versions.storage import Limits
from registry.features.leases.state import DeregisterLease, ExpireLeases, RegisterLease, RenewLease
from registry.features.mesh.entries import DeleteConfigEntry, SetConfigEntry
from registry.features.queries.definitions import (
    PREFIX_TEMPLATE,
    PreparedQuery,
    ServiceQuery,
    Template,
)
from registry.features.queries.state import CreateQuery, DeleteQuery, UpdateQuery
from registry.features.steering.state import EndDrain, ExpireDrain, SetDrain, SetWeight
from registry.features.timeline.commands import AddNote, RecordEvent
from registry.state.acl.rechecked import Rechecked
from registry.state.authority import AgentAuthority, CreateAuthority
from registry.state.base import Command
from registry.state.catalog.commands import Deregister, DeregisterMember, Register
from registry.state.catalog.coordinates import NodeCoordinate, UpdateCoordinates
from registry.state.changes import Cursor
from registry.state.cluster import CreateIdentity, TrustPrimary
from registry.state.kv import KvCas, KvDelete, KvDeleteCas, KvDeleteTree, KvPurge, KvSet
from registry.state.level import FEATURE_LEVEL, FinishUpgrade, RaiseLevel
from registry.state.lock_commands import KvEndDelay, KvLock, KvRelease, KvUnlock
from registry.state.locks import DATED_DELAYS
from registry.state.operator import AutopilotSettings, SetAutopilot
from registry.state.plugin_store import StoreWrite
from registry.state.reencryption import NewCiphertext, Reencrypt
from registry.state.sessions import SessionCreate, SessionDestroy, SessionRenew
from registry.state.sinks import AdvanceSink
from registry.state.txn import (
    CheckOperation,
    KvOperation,
    NodeOperation,
    ServiceOperation,
    Txn,
    TxnOperation,
)
from registry.values import steering
from registry.values.catalog import Check, CheckSpec, Node, Service
from registry.values.coordinates import Coordinate
from registry.values.leases import Lease
from support.inputs.releases import release_of, report_of

NODE_IDS: Final = (
    "aa000000-0000-4000-8000-000000000001",
    "aa000000-0000-4000-8000-000000000002",
    "ab000000-0000-4000-8000-000000000003",
)
NODES: Final = ("n1", "N1", "n2", "aa")
SERVICES: Final = ("web", "Web", "db", "gateway")
SERVICE_IDS: Final = ("s1", "S1", "s2")
CHECK_IDS: Final = ("c1", "C1", "c2", "serfHealth")
STATUSES: Final = ("passing", "warning", "critical")
KEYS: Final = (b"a", b"a/b", b"a/b/c", b"a/bc", b"b")
PREFIXES: Final = (b"", b"a", b"a/", b"a/b", b"a/b/", b"b")
QUERY_NAMES: Final = ("", "web", "we", "by-")
SECRET_ID: Final = "secret-1"
OVERRIDES: Final = (
    Override(name="a", profile="p", value="5"),
    Override(name="a", value="6"),
    Override(name="password", profile="p", secret=SECRET_ID),
)

#: Time between two commands: none, short, or longer than the lifetime of a tombstone.
PAUSES_MS: Final = (0, 1, 20_000, 16 * 60 * 1000)


def session_id(number: int) -> str:
    return f"5e000000-0000-4000-8000-{number:012x}"


def query_id(number: int) -> str:
    return f"9e000000-0000-4000-8000-{number:012x}"


class RandomCommands:
    """Draws commands one by one, each with the timestamp that a leader would set."""

    def __init__(self, rng: random.Random, now_ms: int) -> None:
        self._rng = rng
        self._now_ms = now_ms
        self._sessions = 0
        self._queries = 0
        self._releases = 0
        self._index = 0

    def draw(self, index: int) -> Command:
        """Return the next command, to be applied at `index`."""
        self._index = index
        self._now_ms += self._rng.choices(PAUSES_MS, (8, 8, 4, 1))[0]
        make = self._rng.choices(tuple(_MAKERS), tuple(_MAKERS.values()))[0]
        command: Command = msgspec.structs.replace(make(self), now_ms=self._now_ms)
        return command

    # Parts of commands

    def _one(self, *choices: Any) -> Any:
        return self._rng.choice(choices)

    def _old_index(self) -> int:
        """Return an index for a compare-and-set, often that of a recent write."""
        recent = max(0, self._index - self._rng.randint(1, 6))
        return self._rng.choice((0, recent))

    def _session(self) -> str:
        return session_id(self._rng.randint(max(0, self._sessions - 3), self._sessions))

    def _service(self) -> Service:
        name = self._one(*SERVICES)
        common = {
            "id": self._one(*SERVICE_IDS),
            "tags": self._one(None, ("v1",), ("v1", "v2")),
            "port": self._one(80, 81),
        }
        if self._one(False, False, True):
            proxy = {"DestinationServiceName": self._one("web", "db")}
            name = self._one("web-proxy", "other-proxy", "web")
            return Service(name=name, kind="connect-proxy", proxy=proxy, **common)
        if name == "gateway":
            return Service(name=name, kind="ingress-gateway", **common)
        return Service(name=name, connect=self._one(None, None, {"Native": True}), **common)

    def _check(self, **more: Any) -> Check:
        return Check(
            check_id=self._one(*CHECK_IDS),
            name="check",
            status=self._one(*STATUSES),
            output=(output := self._one("", "fine")),
            definition=CheckSpec(http=output and "http://user:password@db/?token=a&page=1"),
            service_id=self._one("", *SERVICE_IDS),
            service_name=self._one("", "", "web"),
            **more,
        )

    def _query(self, number: int) -> PreparedQuery:
        name = self._one(*QUERY_NAMES)
        is_template = self._one(False, True)
        return PreparedQuery(
            id=query_id(number),
            name=name,
            session=self._one("", self._session()),
            template=Template(type=PREFIX_TEMPLATE if is_template else ""),
            service=ServiceQuery(
                service=self._one("web", "db", "${name.suffix}" if is_template else "gateway"),
                only_passing=self._one(False, True),
                connect=self._one(False, True),
                tags=self._one(None, ("v1",), ("!v2",)),
            ),
        )

    # Commands

    def register(self) -> Command:
        return Register(
            node=self._one(*NODES),
            id=self._one("", *NODE_IDS),
            address=self._one("10.0.0.1", "10.0.0.2"),
            node_meta=self._one(None, {"rack": "1"}, {"rack": "2"}),
            skip_node_update=self._one(False, False, True),
            service=self._one(None, self._service(), self._service()),
            checks=tuple(self._check() for _ in range(self._one(0, 1, 1, 2))),
        )

    def deregister(self) -> Command:
        part = self._one(
            {},
            {"service_id": self._one(*SERVICE_IDS)},
            {"service_id": self._one(*SERVICE_IDS)},
            {"check_id": self._one(*CHECK_IDS)},
        )
        command = Deregister(node=self._one(*NODES), **part)
        if command.check_id:
            return Rechecked(command=command, writes=tuple(f"node:{name}" for name in NODES))
        return command

    def deregister_member(self) -> Command:
        return DeregisterMember(node=self._one(*NODES))

    def steer(self) -> Command:
        target = steering.Target(*self._one(("web",), ("web", "s1"), ("", "", "n1")))
        command: Command = self._one(
            SetDrain(target=target, force=self._one(False, True), ttl_ms=self._one(0, 1)),
            EndDrain(target=target),
            ExpireDrain(),
            SetWeight(target=target, weight=self._one(None, 5)),
        )
        return command

    def set_key(self) -> Command:
        return KvSet(key=self._one(*KEYS), value=self._one(b"", b"1", b"2"))

    def cas_key(self) -> Command:
        return KvCas(key=self._one(*KEYS), value=self._one(b"1", b"2"), index=self._old_index())

    def delete_key(self) -> Command:
        key = self._one(*KEYS)
        if self._one(False, True):
            return KvDeleteCas(key=key, index=self._old_index())
        return KvDelete(key=key)

    def delete_tree(self) -> Command:
        return KvDeleteTree(prefix=self._one(*PREFIXES))

    def reap(self) -> Command:
        return KvPurge()

    def release(self) -> Command:
        return KvRelease()

    def end_delay(self) -> Command:
        return KvEndDelay(session=self._one(DATED_DELAYS, self._session()))

    def raise_level(self) -> Command:
        return RaiseLevel(to=FEATURE_LEVEL)

    def finish_upgrade(self) -> Command:
        return FinishUpgrade(to=FEATURE_LEVEL)

    def record_event(self) -> Command:
        if (node := self._one(*NODES)) == NODES[0]:
            return AddNote(service="web", text="deployed")
        return RecordEvent(kind="leader", action="elected", node=node)

    def write_lease(self) -> Command:
        name = self._one(*SERVICES[:3])
        service = Service(name=name, id="s1", address="10.0.0.9", port=self._one(1, 2))
        register = RegisterLease(lease=Lease(service=service, ttl_ms=1000))
        keys = ((name, "s1"),)
        command: Command = self._one(
            register,
            register,
            RenewLease(service=name, id="s1"),
            DeregisterLease(service=name, id="s1"),
            ExpireLeases(lapsed=keys, removed=self._one((), keys)),
        )
        return command

    def set_versioning(self) -> Command:
        prefixes = tuple(self._rng.sample(PREFIXES, self._one(1, 2)))
        return SetVersioning(prefixes=prefixes, limits=Limits(self._one(100, 2), 60_000))

    def tidy_versions(self) -> Command:
        purge = PurgeVersions(key=self._one(*PREFIXES), is_prefix=self._one(False, True))
        restore = RestoreKeys(operations=(KvOperation(verb="cas", key=self._one(*KEYS)),))
        command: Command = self._one(TidyVersions(), purge, restore)
        return command

    def apply_release(self) -> Command:
        values = self._one({"a": 1}, {"a": 2}, {"a": 2}, None)
        overrides = self._rng.sample(OVERRIDES, self._one(0, 1, 2))
        self._releases += 1
        return release_of({self._one("web", "db"): values}, overrides=overrides)

    def reencrypt(self) -> Command:
        new = self._one(b"1", b"2")
        row = OBJECTS.key(SECRET_ID)
        digests = (sha256(old).digest() for old in (b"sealed", b"1"))
        return Reencrypt(ciphertexts=tuple(NewCiphertext(row, each, new) for each in digests))

    def start_rollout(self) -> Command:
        strategy = RolloutStrategy(steps=("1", "all"), services=SERVICES)
        self._releases += 1
        state = self._one(State.RUNNING, State.RUNNING, State.WAITING)
        return release_of({"web": {"a": self._one(3, 4)}}, strategy=strategy, state=state)

    def advance_rollout(self) -> Command:
        node = self._one(*NODES)
        service_id = self._one(*SERVICE_IDS)
        service = self._one(*SERVICES)
        if self._one(False, False, True):
            asked = tuple((service_id, index) for index in range(self._index)[-60:])
            return ConfirmChecks(node=node, service=service, instances=asked)
        follows = self._one(False, True)
        taken = Instance(
            app="web", node=node, id=service_id, service=service, follows=follows, is_attested=True
        )
        return rollouts.AdvanceRollout(
            app="web",
            number=self._one(1, 2, self._releases),
            step=self._one(0, 1),
            phase=self._one(STARTING, BAKING, CONFIRMING),
            taken=(taken,),
        )

    def steer_rollout(self) -> Command:
        number = self._one(1, 2, self._releases)
        state = self._one(State.FAILED, State.PROMOTED)
        command: Command = self._one(
            rollouts.EndRollout(app="web", number=number, state=state),
            rollouts.AbandonRollout(app="web", number=number),
            rollouts.ApproveRelease(number=number, applications=("web",)),
            rollouts.PromoteRollout(app="web"),
            rollouts.PauseRollout(app="web"),
            rollouts.ResumeRollout(app="web"),
        )
        return command

    def record_commit(self) -> Command:
        commit = Commit(
            repository=self._one("default", "web"),
            id=self._one("aaaa", "bbbb"),
            head=self._one(1, self._releases),
            refusal=self._one("", "", "broken"),
        )
        return RecordCommit(commit=commit)

    def purge_release(self) -> Command:
        return PurgeRelease(number=self._one(1, 2, 3))

    def report_running(self) -> Command:
        node = self._one(*NODES)
        service_id = self._one(*SERVICE_IDS)
        return report_of("web", node, service_id, release=self._one(1, 2))

    def lock(self) -> Command:
        kind = self._one(KvLock, KvLock, KvUnlock)
        command: Command = kind(key=self._one(*KEYS), value=b"1", session=self._session())
        return command

    def create_session(self) -> Command:
        self._sessions += 1
        return SessionCreate(
            id=session_id(self._sessions),
            node=self._one(*NODES),
            behavior=self._one("release", "delete"),
            lock_delay_ns=self._one(0, 15_000_000_000),
            ttl_ns=self._one(0, 10_000_000_000),
            node_checks=self._one(None, ("c1",)),
        )

    def end_session(self) -> Command:
        wanted = self._session()
        if self._one(False, False, True):
            return SessionRenew(id=wanted)
        return SessionDestroy(id=wanted, reason=self._one("", "ttl"))

    def set_query(self) -> Command:
        if self._queries and self._one(False, True):
            return UpdateQuery(query=self._query(self._rng.randint(1, self._queries)))
        self._queries += 1
        return CreateQuery(query=self._query(self._queries))

    def delete_query(self) -> Command:
        return DeleteQuery(id=query_id(self._rng.randint(0, self._queries)))

    def set_entry(self) -> Command:
        services = [{"Name": name} for name in self._one(("web",), ("db",), ("web", "db"))]
        listeners = {"Listeners": [{"Port": 1, "Protocol": "tcp", "Services": services}]}
        kind, name, settings = self._one(
            ("ingress-gateway", "gateway", listeners),
            ("ingress-gateway", "Web", listeners),
            ("terminating-gateway", "gateway", {"Services": services}),
            ("service-defaults", "web", {"Protocol": self._one("tcp", "http")}),
            ("proxy-defaults", "global", {"Config": {"protocol": self._one("tcp", "http")}}),
        )
        return SetConfigEntry(
            kind=kind,
            name=name,
            settings=settings,
            cas_index=self._one(None, None, self._old_index()),
        )

    def delete_entry(self) -> Command:
        kind = self._one("ingress-gateway", "terminating-gateway", "service-defaults")
        name = self._one("gateway", "web")
        return DeleteConfigEntry(kind=kind, name=name)

    def move_nodes(self) -> Command:
        point = Coordinate(vec=(self._rng.random(),) + (0.0,) * 7)
        return UpdateCoordinates(updates=(NodeCoordinate(node=self._one(*NODES), coord=point),))

    def set_identity(self) -> Command:
        origin = self._one("", "a", "b")
        return TrustPrimary(primary_origin=origin) if origin else CreateIdentity()

    def set_autopilot(self) -> Command:
        return SetAutopilot(settings=AutopilotSettings(min_quorum=self._one(0, 3)))

    def create_authority(self) -> Command:
        return CreateAuthority(authority=AgentAuthority(certificate=self._one("a", "b"), key="k"))

    def write_store(self) -> Command:
        return StoreWrite(
            plugin=self._one("p", "q"),
            key=self._one("a", "ab"),
            value=self._one(None, b"1", b"2"),
            index=self._one(None, None, self._old_index()),
        )

    def advance_sink(self) -> Command:
        return AdvanceSink(name="sink", cursor=Cursor(self._index, 0))

    def transaction(self) -> Command:
        return Txn(operations=tuple(self._operation() for _ in range(self._one(1, 1, 2, 3))))

    def _operation(self) -> TxnOperation:
        index = self._old_index()
        verb = self._one("set", "set", "cas", "delete", "delete", "delete-cas")
        node = self._one(*NODES)
        kind = self._one(KvOperation, NodeOperation, ServiceOperation, CheckOperation)
        if kind is KvOperation:
            return KvOperation(
                verb=self._one(verb, "lock", "unlock", "delete-tree"),
                key=self._one(*KEYS),
                value=self._one(b"1", b"2"),
                index=index,
                session=self._session(),
            )
        if kind is NodeOperation:
            address = self._one("10.0.0.1", "10.0.0.2")
            node_id = self._one("", *NODE_IDS)
            record = Node(node=node, id=node_id, address=address, modify_index=index)
            return NodeOperation(verb=verb, node=record)
        if kind is ServiceOperation:
            service = msgspec.structs.replace(self._service(), modify_index=index)
            return ServiceOperation(verb=verb, node=node, service=service)
        return CheckOperation(verb=verb, check=self._check(node=node, modify_index=index))


#: The relative frequency of each command. The catalog has the most interactions, so it leads.
_MAKERS: Final[dict[Callable[[RandomCommands], Command], int]] = {
    RandomCommands.register: 30,
    RandomCommands.deregister: 14,
    RandomCommands.deregister_member: 2,
    RandomCommands.steer: 5,
    RandomCommands.set_key: 6,
    RandomCommands.cas_key: 2,
    RandomCommands.delete_key: 3,
    RandomCommands.delete_tree: 2,
    RandomCommands.reap: 1,
    RandomCommands.release: 2,
    RandomCommands.end_delay: 1,
    RandomCommands.raise_level: 2,
    RandomCommands.finish_upgrade: 2,
    RandomCommands.record_event: 1,
    RandomCommands.write_lease: 4,
    RandomCommands.set_versioning: 2,
    RandomCommands.tidy_versions: 2,
    RandomCommands.apply_release: 2,
    RandomCommands.start_rollout: 2,
    RandomCommands.advance_rollout: 4,
    RandomCommands.steer_rollout: 2,
    RandomCommands.purge_release: 1,
    RandomCommands.record_commit: 1,
    RandomCommands.reencrypt: 1,
    RandomCommands.report_running: 4,
    RandomCommands.lock: 4,
    RandomCommands.create_session: 4,
    RandomCommands.end_session: 3,
    RandomCommands.set_query: 4,
    RandomCommands.delete_query: 2,
    RandomCommands.set_entry: 5,
    RandomCommands.delete_entry: 2,
    RandomCommands.move_nodes: 3,
    RandomCommands.set_autopilot: 1,
    RandomCommands.set_identity: 3,
    RandomCommands.create_authority: 1,
    RandomCommands.advance_sink: 1,
    RandomCommands.write_store: 2,
    RandomCommands.transaction: 10,
}
