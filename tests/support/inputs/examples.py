"""A history with examples of every command. Add those of a new family to `families`."""

import random
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from registry.api_objects.rollouts import State
from registry.appconfig.files.rollout_strategy import RolloutStrategy
from registry.features.acl.state import bootstrap, legacy, login, policies, tokens
from registry.features.acl.state.auth_methods import AclAuthMethod, BindingRule
from registry.features.appconfig.rollout import commands as rollouts
from registry.features.appconfig.rollout.records import STARTING, Instance
from registry.features.appconfig.store.retention import PurgeRelease
from registry.state.acl.replicas import DropReplicas, Replicas, StoreReplicas
from registry.state.acl.setup import SetUpAcl
from registry.state.backup.restore import DropRestore, StageChunk, SwitchState
from registry.state.base import Command
from registry.state.catalog.commands import FailCheck, Register
from registry.state.cluster import PassFormerIndex
from registry.state.data_loss import MarkComplete, MarkIncomplete
from registry.state.freeze import SetFreeze
from registry.state.level import RaiseLevel
from registry.state.lock_commands import KvLock
from registry.state.sessions import SessionCreate, SessionDestroy
from registry.values.acl import AclLink, AclRole, NodeIdentity, Policy, ServiceIdentity, Token
from registry.values.catalog import ALIAS_KEYS, Check, CheckSpec, Locality, Service, ServicePort
from support.agents.state import START_MS
from support.inputs.families import family_commands
from support.inputs.random_commands import RandomCommands
from support.inputs.releases import release_of, report_of

RULES: Final = 'key_prefix app { policy = "deny" } # a comment\nacl = <<END\nread\nEND'
_URL: Final = "http://user:1/2@db/?token=a&page=1"


def _id(number: int) -> str:
    return f"ac000000-0000-4000-8000-{number:012x}"


def _of_access_control() -> list[Command]:
    policy = Policy(name="p", rules=RULES.partition("\n")[0], datacenters=("dc1",))
    role = AclRole(name="r", policies=(AclLink(name="p"),))
    token = Token(
        description="a token ",
        roles=(AclLink(name="r"),),
        service_identities=(ServiceIdentity("web", ("dc1",)),),
        node_identities=(NodeIdentity("n1", "dc1"),),
    )
    method = AclAuthMethod(name="m", type="jwt")
    rule = BindingRule(auth_method="m", bind_type="role", bind_name="r")
    copied = replace(token, accessor_id=_id(20), secret_id="copied", auth_method="m")

    def new(number: int) -> dict[str, Any]:
        return {"new_accessor": _id(number), "new_secret": _id(100 + number)}

    return [
        login.SetAuthMethod(method=method),
        login.CompleteLogin(
            token=replace(token, auth_method="m"), method_index=2, rules=(), **new(9)
        ),
        bootstrap.BootstrapAcl(**new(1)),
        SetUpAcl(master_secret="master", **new(2)),
        policies.SetPolicy(policy=policy, new_id=_id(3)),
        policies.SetPolicy(policy=replace(policy, id=_id(3))),
        policies.SetRole(role=role, new_id=_id(4)),
        tokens.CreateToken(token=token, **new(5)),
        tokens.UpdateToken(token=replace(token, accessor_id=_id(5))),
        tokens.CloneToken(accessor=_id(5), **new(6)),
        legacy.SetLegacyToken(secret="old", rules=policy.rules, **new(7)),
        legacy.SetLegacyToken(secret="old", rules=RULES.replace("acl", "unknown")),
        login.SetBindingRule(rule=rule, new_id=_id(8)),
        login.Logout(accessor=_id(9)),
        StoreReplicas(replicas=Replicas((replace(policy, id=_id(3)),), (), (copied,))),
        DropReplicas(kind="token", ids=(_id(20),)),
        legacy.DestroyLegacyToken(secret="old"),
        tokens.DeleteToken(accessor=_id(6)),
        login.DeleteBindingRule(id=_id(8)),
        login.ShrinkAuthMethod(name="m"),
        login.DeleteAuthMethod(name="m"),
        policies.DeleteRole(id=_id(4)),
        policies.DeletePolicy(id=_id(3)),
    ]


def _of_the_catalog() -> list[Command]:
    spec = CheckSpec(http=_URL, grpc=_URL, script_args=(f"curl {_URL}",), header={"Token": ["a"]})
    check = Check(check_id="c9", name="c9", status="passing", definition=spec)
    service = Service(name="web", id="s9", meta=dict.fromkeys(ALIAS_KEYS, "www"))
    ported = replace(service, ports=(ServicePort("http", 80, default=True),))
    proxy = Service(name="p", kind="connect-proxy", port=1)
    node = Register(node="n9", address="10.0.0.9", locality=Locality("eu", "a"))
    return [
        replace(node, service=ported, checks=(check,)),
        replace(node, service=replace(proxy, proxy={"DestinationServiceName": "web"})),
        replace(node, service=replace(proxy, proxy={"DestinationServiceName": ["web"]})),
        FailCheck(node="n9", check=check),
    ]


def _of_locks() -> list[Command]:
    return [
        SessionCreate(id=_id(30), node="n9", node_checks=(), lock_delay_ns=10**9),
        KvLock(key=b"held", session=_id(30)),
        SessionDestroy(id=_id(30)),
    ]


def _of_rollouts() -> list[Command]:
    strategy = RolloutStrategy(steps=("id:s9", "all"), services=("web",))
    instance = Instance(app="web", node="n9", id="s9", service="web")
    return [
        release_of({"web": {"a": 1}}),
        report_of("web", "n9", "s9", release=1),
        release_of({"web": {"a": 2}}, strategy=strategy, state=State.WAITING),
        rollouts.ApproveRelease(number=2, applications=("web",)),
        rollouts.AdvanceRollout(app="web", number=2, step=0, phase=STARTING, taken=(instance,)),
        release_of({"db": {"a": 1}}),
        release_of({"db": {"a": 2}}, strategy=strategy),
        rollouts.PauseRollout(app="db"),
        rollouts.ResumeRollout(app="db"),
        rollouts.EndRollout(app="db", number=4, state=State.PROMOTED),
        release_of({"db": {"a": 3}}, strategy=strategy),
        rollouts.AbandonRollout(app="db", number=5),
        PurgeRelease(number=5),
    ]


def _of_the_cluster() -> list[Command]:
    return [
        MarkIncomplete(cause="rebuild"),
        MarkComplete(loss_index=0),
        PassFormerIndex(index=1),
        SetFreeze(stage="none"),
        StageChunk(number=0, data=b"damaged"),
        SwitchState(digest=b"other"),
        DropRestore(digest=b"other"),
    ]


def examples(kinds: tuple[type[Command], ...]) -> list[Command]:
    """Return stamped commands that mostly succeed in this order, and keep the feature level.

    They begin at the index 2. Each of `kinds` that has no required field appears with its defaults.
    """
    source = RandomCommands(random.Random(1), START_MS)
    drawn = [source.draw(index) for index in range(1, 600)]
    plain = [it() for it in kinds if not any(f.required for f in msgspec.structs.fields(it))]
    groups = _of_access_control, _of_the_catalog, _of_locks, _of_rollouts, _of_the_cluster
    written = [each for group in groups for each in group()]
    stamped = [replace(each, now_ms=START_MS) for each in (*written, *plain)]
    return [
        each for each in (*stamped, *drawn, *family_commands()) if not isinstance(each, RaiseLevel)
    ]
