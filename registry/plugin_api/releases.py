"""The config server: what it serves, and how a plugin makes a release."""

from collections.abc import (
    Mapping,
    Sequence,
)
from typing import Literal, Protocol

import msgspec

from registry.plugin_api.reads import Read


class Configuration(msgspec.Struct, frozen=True, kw_only=True):
    """A merged configuration in one format, or a released file."""

    body: bytes
    release: int
    digest: str  # a hash of the file or of the values; the same for all formats
    has_secrets: bool = False  # whether the body reveals a secret
    repository: str = ""  # the repository from which the files come
    warning: str = ""  # for people: the text of the header `X-Registry-Warning`
    files_release: int = 0  # the release that has brought the files; lower again after a rollback


class InstanceReport(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration that a service instance has, by its own report."""

    node: str
    instance: str
    service: str
    health: str
    profiles: tuple[str, ...]
    release: int
    digest: str  # "" if unknown or hidden
    served_release: int  # the release that the instance's next read gets
    is_canary: bool  # whether that release is a canary


class ReleaseFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The whole directory of a repository, with the options of `registry release apply`."""

    repository: str
    files: Mapping[str, bytes]  # the content for each relative path, such as "web/prod.yaml"
    #: Maps each unreadable file's path to its error. It stops the applications that need the file.
    unreadable: Mapping[str, str] = {}
    message: str = ""
    commit: str = ""
    commit_author: str = ""  # only for display; the plugin is the author of the release
    prune: bool = False  # remove the applications that the directory no longer has
    take_over: bool = False  # take applications from other repositories


#: What has become of a release for one application. See `ReleasedApplication`.
ReleaseState = Literal[
    "waiting", "running", "applied", "promoted", "untried", "failed", "unconfirmed", "aborted",
    "replaced",
]  # fmt: skip


class ReleasedApplication(msgspec.Struct, frozen=True):
    """An application that a release changes, with the state of its rollout.

    | `state` | the release |
    |---|---|
    | "waiting" | waits for approval |
    | "running" | is being tried on some instances, or waits for the rollout of a secret |
    | "applied", "promoted", "untried" | was given to all instances |
    | "failed", "unconfirmed", "aborted" | was taken back, and `reason` says why |
    | "replaced" | was overtaken by a later release before it had ended |
    """

    name: str
    release: int  # the release number; in the result of `plan`, 0 means the new release
    state: ReleaseState
    reason: str
    #: Whether these are files that wait for a harmed instance. Other changes pass them.
    is_held: bool = False


class StoppedApplication(msgspec.Struct, frozen=True):
    """An application that does not get the new release. The other applications still do."""

    name: str
    kind: Literal["broken", "invalid", "withdrawn", "empty"]  # "withdrawn" waits for `resume`
    reason: str  # for "broken", it has the path of the file and the line
    failed_release: int = 0  # the release that had the same files, if it went back by itself


class ReleaseResult(msgspec.Struct, frozen=True, kw_only=True):
    """What a release does, or would do."""

    number: int  # the release number; 0 from `plan`, or if no release was made
    has_changes: bool
    applications: Sequence[ReleasedApplication]
    stopped: Sequence[StoppedApplication]
    unclaimed: Sequence[str]  # applications that the directory no longer has; see `prune`
    changed_files: Sequence[str]
    warnings: Sequence[str]
    head: int = 0  # the release that has exactly this directory, new or earlier; 0 if none has
    hidden_values: Sequence[str] = ()  # "NAME in APP" for each change that an override hides
    rollout_warnings: Sequence[str] = ()  # those of `warnings` that are about `applications`


class BranchHead(msgspec.Struct, frozen=True, kw_only=True):
    """The newest commit of a branch that a plugin follows, and what `apply` made of it."""

    repository: str
    commit: str
    author: str = ""
    result: ReleaseResult | None = None
    refusal: str = ""  # without a `result`: why nothing of the commit was released
    #: Up to 200 commits since the previous head that have the same files. They share its result.
    alike: Sequence[str] = ()
    skipped: Sequence[str] = ()  # up to 200 commits since the previous head with other files
    siblings: Sequence[str] = ()  # the repositories in other folders of the same branch


class ReleaseDetails(msgspec.Struct, frozen=True, kw_only=True):
    """Where a release of one application came from, and which instances had trouble with it."""

    #: The commit whose files the release brings, or a rollback undoes; "" for a mere override.
    commit: str = ""
    commit_author: str = ""
    undoes: int = 0  # for a rollback: the release that was served before it
    #: The node and id of each instance that failed, left, or did not take the release.
    failing: Sequence[tuple[str, str]] = ()
    #: The release and name of each override or secret that is set or dropped in the same rollout.
    overrides: Sequence[tuple[int, str]] = ()
    source: str = ""  # the plugin and its message, if a plugin made the release without a commit
    is_resumed: bool = False  # whether `release resume` has made it, from files that were waiting
    #: What holds the application's files now, such as "a rollback by Ann"; "" without a hold.
    guarded_by: str = ""
    message: str = ""  # the reason that its author has given


class Configurations(Protocol):
    """What the config server serves. Reads raise `NotFound` if an application or file is missing.

    Declare "read" on the keys `config/APP/`. If a configuration has secrets, also declare "read" on
    these secrets. `report` needs "write" on all services.
    """

    def get(
        self,
        app: str,
        profiles: Sequence[str] = (),
        *,
        instance: str = "",
        node: str = "",
        format: str = "json",
        file: str = "",
        masked: bool = False,
    ) -> Read[Configuration]:
        """The merged configuration, or one `file`, as `/v1/appconfig/APP` returns it.

        There are two further formats. "spring" is a JSON object with names such as `db.hosts[0]`.
        "spring-sources" has these values by file, as a list of `{path, document, position, profile,
        values}` in rising precedence. `position` is the place of the file's profile among the
        active profiles.

        Raises `InvalidInput` if the format cannot hold the values, or if a change of `file` would
        not count for these profiles. Reading does not record that the instance has the
        configuration: call `report` for that.
        """
        ...

    async def report(
        self,
        app: str,
        profiles: Sequence[str],
        *,
        instance: str,
        release: int,
        digest: str,
        follows_meta: str = "",
    ) -> None:
        """Report that an instance has fetched a configuration. Does nothing if `instance` is "".

        The agent sends the report in the background. It counts only if the token may write the
        instance's service. If that service has the metadata key `follows_meta`, rollouts assume
        that the instance reloads its configuration, and may use it as a canary.
        """
        ...

    async def has_instance(self, app: str, instance: str) -> bool:
        """Whether the service with the application's name, or one under `rollout.services`, has an
        instance with this id. Needs what `report` needs, and is False if the token may not write
        the instance's service."""
        ...

    def reported_applications(self) -> Read[Sequence[str]]:
        """The applications that an instance has reported. Each needs "read" on `config/APP/`."""
        ...

    def reports(self, app: str) -> Read[Sequence[InstanceReport]]:
        """The configuration that each instance of an application has reported.

        Each report needs "read" on its node and on its service.
        """
        ...


class Releases(Protocol):
    """Releases secrets, and the files of a repository as `registry release apply` does.

    Declare a rule for the keys of each application that the repository claims, before or after the
    release: `config/APP/`, or `config/team-` for the claim `team-*`. `plan` needs "read", and
    `apply` needs "write".

    Both raise `Rejected` if nothing can be released, as with a broken manifest. If the directory
    has an application of another repository, that is a `CommandRefused` of the kind "conflict".
    """

    def as_client(self, token: str) -> Releases:
        """Return a copy that has the permissions of `token`, and none of the plugin's own.

        As with `context.http`, the plugin needs to declare nothing, and "" is the anonymous token.
        """
        ...

    async def set_secrets(
        self, application: str, values: Mapping[str, str], *, version: str, profile: str = ""
    ) -> ReleasedApplication:
        """Release secrets, such as `{"db.password": "…"}`, with the application's rollout and
        approval. Other secrets stay. It needs "write" on the keys `config/APP/`, and does not wait.

        `version` names these values, and is shown in the release's message. If a stored release
        has this version for the profile, that release is returned and nothing changes, even if it
        was rolled back. So the call is safe to repeat, also from two servers at once.

        Raises `InvalidInput` if a value is empty, has over 32 KiB, or makes the configuration
        invalid, if no file, secret, override, instance or manifest has the application or the
        profile, and if access control is off. Raises `SecretUnavailable` if the leader cannot
        encrypt, and `CommandRefused` if other releases keep coming in between.
        """
        ...

    def history(self, application: str) -> Read[Sequence[ReleasedApplication]]:
        """The stored releases that change an application, the newest first, each with its state.

        It needs "read" on the keys `config/APP/`. For a token without that, the list is empty.
        """
        ...

    async def plan(self, wanted: ReleaseFiles) -> ReleaseResult:
        """Return what `apply` would do. It changes nothing."""
        ...

    async def apply(self, wanted: ReleaseFiles) -> ReleaseResult:
        """Make a release, unless nothing would change. So it is safe to repeat.

        It does not wait for rollouts or approvals. `history` tells how they end.
        """
        ...

    async def record_head(self, head: BranchHead, *, followed: Sequence[str]) -> None:
        """Record a commit for `registry release wait -commit`. It is safe to repeat.

        It needs "write" on the key prefix `_commits/`. `followed` names all repositories that the
        plugin follows; its commits of any others are forgotten.
        """
        ...

    def details(self, application: str, release: int) -> Read[ReleaseDetails]:
        """The details of a release, which are empty if it is not stored. It does not block."""
        ...
