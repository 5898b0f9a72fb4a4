"""Cluster: the leader's tasks, self-checks, judges of rollouts, logins and joining."""

from collections.abc import (
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
)
from typing import Annotated, Any, Literal

import msgspec

from registry.hooks.lifecycle import PluginContext
from registry.hooks.markers import hookspec
from registry.values.findings import Finding


class LeaderTask(msgspec.Struct, frozen=True, kw_only=True):
    """Work that starts each time a server becomes the leader, and is cancelled when that ends.

    A plugin's `run(context, term)` receives its `PluginContext` and the term of this leadership. It
    is a supervised task: it is restarted if it raises. If it returns, it runs again in the next
    term. A reload that removes the plugin's settings cancels it.

    A deposed leader may work on for a moment while the next one begins. Each leadership has a
    higher term than all before it, so use the term as a fencing token: store it with the result, by
    compare-and-swap, and give up if a higher one is there. A snapshot that is restored from another
    cluster may bring higher terms with it.
    """

    name: str
    run: Callable[[PluginContext, int], Coroutine[Any, Any, None]]


@hookspec
def registry_leader_tasks() -> Iterable[LeaderTask]:
    """Return work that only the leader does.

    Called once at start, on servers; install the plugin on each. The tasks run on the plugin's own
    event loop, after `registry_start`. If the hook raises, this plugin's tasks do not run.
    """
    raise NotImplementedError


class SelfCheck(msgspec.Struct, frozen=True, kw_only=True):
    """A test of the registry itself, for `registry status`, the web UI, alerts and `ok-to-stop`.

    `run(context)` receives the `PluginContext`, and returns a `Finding` for each problem. With
    `where="server"` it runs on each server, whose name is the default for the finding's `node`.
    With "leader" it runs only on the leader.

    `run` is called on demand and has 2 seconds, so cache the result of slow work. If it raises or
    times out, the finding is "unknown".

    If one voter passes a check that is critical on all other voters, `ok-to-stop` refuses to stop
    that voter. If the check's name ends in "-releases", `registry release status` also prints its
    findings.
    """

    name: str
    run: Callable[[PluginContext], Awaitable[Iterable[Finding]]]
    where: Literal["leader", "server"] = "server"


@hookspec
def registry_self_checks() -> Iterable[SelfCheck]:
    """Return checks of whether the plugin's work succeeds.

    Called once at start, on servers; install the plugin on each. `run` runs on the plugin's own
    event loop, after `registry_start`. If the hook raises, this plugin has an "unknown" finding.
    """
    raise NotImplementedError


class RolloutInstance(msgspec.Struct, frozen=True, kw_only=True):
    """A service instance whose configuration a release changes."""

    node: str
    id: str
    service: str
    address: str  # the instance's address, or else its node's
    port: int = 0
    tags: tuple[str, ...] = ()
    meta: dict[str, str] = {}
    profiles: tuple[str, ...] = ()


class RolloutStep(msgspec.Struct, frozen=True, kw_only=True):
    """One application in one step of a rollout. Times are in milliseconds since 1970."""

    release: int
    application: str
    step: int  # the number of this step, starting at 1
    steps: int
    instances: tuple[RolloutInstance, ...]  # all that have the release so far; never empty
    # The healthy instances that get the release later. Empty in the last step.
    others: tuple[RolloutInstance, ...]
    began_ms: int  # before this time, no instance had the release
    since_ms: int  # when `instances` began to run the release, except any that joined later
    is_baked: bool  # whether the step's observation time is over, so that "pass" counts


class StepVerdict(msgspec.Struct, frozen=True):
    """A judge's answer. "wait" means that the judge cannot tell yet.

    Keep secrets out of `reason`: any token that may read an application of the release sees its
    first 160 characters.
    """

    result: Literal["pass", "fail", "wait"]
    reason: str = ""


class RolloutJudge(msgspec.Struct, frozen=True, kw_only=True):
    """Judges the steps of rollouts, in addition to the health checks.

    Each step gives the release to more instances, and then watches them for a time: the *bake*. The
    async `judge(context, step)` is called when the bake begins, every `interval_s`, and after the
    bake. It receives a `RolloutStep` and returns a `StepVerdict`, or None for an application that
    it does not judge. "fail" rolls the release back at once. "pass" lets the step end, but only
    from a call after the bake.

    A rollout uses the judges that the leader had when the release was made. The rollout waits,
    and continues only after a "pass", if a judge:

    - raises, or takes more than 30 seconds,
    - still says "wait" after the bake and the rollout's timeout, or
    - is not installed on a new leader.
    """

    name: Annotated[str, msgspec.Meta(pattern=r"^[a-z][a-z0-9_-]{0,39}\Z")]
    judge: Callable[[PluginContext, RolloutStep], Awaitable[StepVerdict | None]]
    interval_s: Annotated[float, msgspec.Meta(ge=0.01, le=3600)] = 10.0


@hookspec
def registry_rollout_judges() -> Iterable[RolloutJudge]:
    """Return judges of the steps of rollouts.

    Called once at start, on servers; install the plugin on each. `judge` runs on the leader, on the
    plugin's own event loop, after `registry_start`. If the hook raises, new rollouts go ahead
    without this plugin's judges. To prevent that, name the plugin in `plugins.require`.
    """
    raise NotImplementedError


class LoginRefused(Exception):
    """Raised by a login type for a bearer token that is not valid. The client, which is anonymous,
    receives the text."""


class LoginClaims(msgspec.Struct, frozen=True, kw_only=True):
    """The verified facts about a login. Binding rules use them as `value.NAME` and `list.NAME`.

    `subject` names who has logged in. Tokens with the same subject count as one person, so that
    logging in twice does not let an author approve their own release. Without a subject, logins
    with equal `values` count as one person.

    `missing` names the expected claims that the login lacks, for the log if no rule matches.
    """

    values: dict[str, str] = {}
    lists: dict[str, list[str]] = {}
    subject: str = ""
    missing: list[str] = []


class LoginType(msgspec.Struct, frozen=True, kw_only=True):
    """A `Type` for `/v1/acl/auth-method`: verifies the bearer tokens of `/v1/acl/login`.

    `value_names(config)` receives the `Config` of an auth method, and returns a list of the names
    that `LoginClaims.values` can have. If the `Config` is invalid, it raises `ValueError` with one
    sentence. The values in a `Config` are shown only to tokens with acl write.

    `verify(config, bearer_token)` returns `LoginClaims` or raises `LoginRefused`. Both functions
    may be async, or block, for 10 seconds at most. While the plugin fails, logins are refused.

    If the values always have the same names, you can describe them with `claims_type`. It is a
    `TypedDict` with a single key, such as "account", whose type is a `TypedDict` of the values.
    Binding rules then write `account.NAME` instead of `value.NAME`, and a selector with an unknown
    name is refused.

    `probe(config)` raises `LoginRefused` if no login could work now. The self-checks call it on the
    leader with a time limit of 1.5 seconds, and remember a success for a minute.
    """

    name: str
    value_names: Callable[[Mapping[str, Any]], Any]
    verify: Callable[[Mapping[str, Any], str], Any]
    claims_type: type | None = None
    probe: Callable[[Mapping[str, Any]], Any] | None = None


@hookspec
def registry_login_types(get_settings: Callable[[], Any]) -> Iterable[LoginType]:
    """Return types of the auth methods that exchange bearer tokens for ACL tokens.

    Called once at start, on servers with access control; install the plugin on each. The functions
    run on the leader: on the plugin's own event loop if they are async, otherwise in a worker
    thread. If the hook raises, logins with this plugin's types are refused.
    """
    raise NotImplementedError


class DiscoveryFailed(Exception):
    """Raised by a discovery provider that cannot work. The text names the remedy."""


class DiscoveryProvider(msgspec.Struct, frozen=True, kw_only=True):
    """Finds the agents to join for `provider=NAME key=value …` in `retry_join`.

    Both functions receive the `key=value` pairs, without `provider` and without empty values. Both
    may raise `DiscoveryFailed`.

    `discover` returns addresses, with or without a port. It is called for each attempt to join, and
    may block for 60 seconds.

    `validate` is called when the configuration is read, and must not use the network. It returns
    warnings, or raises to reject the configuration.

    The values of arguments are hidden in all output, except for `path` and the arguments with which
    `registry-cloud-join` selects machines, such as `region`, `namespace` and `tag_value`.
    """

    name: str
    discover: Callable[[Mapping[str, str]], Any]
    validate: Callable[[Mapping[str, str]], Iterable[str]] = lambda arguments: ()


@hookspec
def registry_discovery_providers(get_settings: Callable[[], Any]) -> Iterable[DiscoveryProvider]:
    """Return providers that find the agents to join, for example in a cloud.

    Called once at start, and by `registry validate`, if a join address names a provider. The
    functions run in a worker thread of the plugin. If the hook raises, an agent that is configured
    to use one of this plugin's providers does not start.
    """
    raise NotImplementedError
