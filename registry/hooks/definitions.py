"""Definitions: formats of files, changes to services, and sources of services."""

from collections.abc import (
    AsyncIterator,
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec

from registry.hooks.lifecycle import PluginContext
from registry.hooks.markers import hookspec


class DefinitionSource(msgspec.Struct, frozen=True, kw_only=True):
    """A format of configuration and definition files: a file-name suffix and its parser.

    `suffix` is the last dot of a file's name and what follows it: ".tmpl", not ".json.tmpl".
    It counts in any case.

    `load` receives the file's path and text and returns one mapping, with the same keys as the
    JSON format. For an invalid file, it raises
    `registry.errors.ConfigError("line 3: no port", file=str(path))`. Any exception makes that file
    faulty, like a JSON file with a syntax error. So does a call that takes more than 10 seconds.
    The next file then gets half a second, and a file is not read again while its call still hangs.
    After an edit, the agent parses only the files that have changed; `registry reload` parses all.

    An agent skips files whose suffix it does not know. So list the plugin in `plugins.require`.
    """

    suffix: Annotated[str, msgspec.Meta(pattern=r"^\.[^./]+$")]
    load: Callable[[Path, str], Mapping[str, Any]]

    def __post_init__(self) -> None:
        if isinstance(self.suffix, str):  # another type is reported with the hook's result
            msgspec.structs.force_setattr(self, "suffix", self.suffix.lower())


@hookspec
def registry_definition_sources(get_settings: Callable[[], Any]) -> Iterable[DefinitionSource]:
    """Return formats of configuration and definition files.

    Called once at start, and by `registry validate`, before configuration files are read. If it
    raises, files in these formats are not read.
    """
    raise NotImplementedError


class ServiceTransform(msgspec.Struct, frozen=True, kw_only=True):
    """Changes service definitions before this agent registers them.

    `transform(definition, source)` returns the definition to register instead. `definition` looks
    like the body of `/v1/agent/service/register`, without the fields that have their default.
    `source` is "file" or "http".

    A caller's definition reaches a transform only if the caller's token and the rules for scripts
    allow it. They must allow the result too. `registry validate` also runs the transforms.

    The function may block for 2 seconds at most. If it fails or returns an invalid definition, the
    original is registered. Several transforms are applied in the order of loading.

    If the result depends on something that changes, call `api.agent.rerun_transforms` after each
    change.
    """

    name: str
    transform: Callable[[dict[str, Any], str], Mapping[str, Any]]


@hookspec
def registry_service_transforms(get_settings: Callable[[], Any]) -> Iterable[ServiceTransform]:
    """Return functions that change service definitions.

    Called once at start, on every agent, before configuration files are read. `transform` runs in a
    worker thread of the plugin, when files are read and when a service is registered over HTTP. If
    the hook raises, this plugin's transforms are not available.
    """
    raise NotImplementedError


_CheckSeconds = Annotated[float, msgspec.Meta(ge=0, le=365 * 86400)]


class SourcedCheck(msgspec.Struct, frozen=True, kw_only=True):
    """A check that the agent runs for a `SourcedService`. Set `http`, `tcp`, `grpc` or `ttl_s`.

    The fields mean the same as in a check definition. A source often passes on untrusted input,
    such as the labels of containers. So the check cannot have a script or a token, and never
    presents the agent's certificate, even with `enable_agent_tls_for_checks`.
    """

    http: str = ""
    method: str = ""
    expect_status: tuple[int, ...] = ()  # listing a 3xx code turns off following redirects
    tcp: str = ""
    grpc: str = ""
    grpc_use_tls: bool = False
    tls_skip_verify: bool = False
    ttl_s: _CheckSeconds = 0
    interval_s: _CheckSeconds = 10  # not used with `ttl_s`
    timeout_s: _CheckSeconds = 0  # 0: the default
    status: Literal["passing", "warning", "critical"] = "critical"  # until the first result


class SourcedService(msgspec.Struct, frozen=True, kw_only=True):
    """A service instance in the list of a `ServiceSource`, with the limits of any other service.

    An empty `address` means the node's address. `status` and `output` appear as the instance's
    check `_source:ID`. With `check`, the agent also runs a second check, `service:ID`. That check
    keeps its state as long as the source lists it unchanged.
    """

    name: str
    id: str = ""  # defaults to `name`
    address: str = ""
    port: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    tags: tuple[str, ...] = ()
    meta: dict[str, str] = {}
    status: Literal["passing", "warning", "critical"] = "passing"
    output: str = ""
    check: SourcedCheck | None = None

    @property
    def service_id(self) -> str:
        return self.id or self.name


class ServiceSource(msgspec.Struct, frozen=True, kw_only=True):
    """Lists services that this agent registers on its own node, and owns them.

    `watch(context, services)` is an async generator. It receives the `PluginContext` and the
    services that the source already owns, which survive a restart of the agent. Whenever the
    services may have changed, it yields the complete list, of 4,096 at most. The `yield` returns
    when the agent has applied the list.

    If `watch` returns or raises, the last list stays registered. After an exception, `watch` is
    restarted as by `PluginTasks.supervise`.

    A service is removed when a list lacks it, and when the plugin is removed, disabled or loses its
    settings. The agent reports and skips a service that is invalid, repeats an id of the same list,
    or has the id of another owner's service. Its last valid version stays registered. A file or an
    HTTP client that registers the same id takes it from the source.

    With access control on, the agent registers the services with its token
    `config_file_service_registration`, else `default`, else `agent`. Only that token limits
    what a source can register: `registry_permissions` does not.
    """

    name: str
    watch: Callable[
        [PluginContext, Sequence[SourcedService]], AsyncIterator[Sequence[SourcedService]]
    ]


@hookspec
def registry_service_sources() -> Iterable[ServiceSource]:
    """Return sources of services.

    Called once at start, on every agent. `watch` runs on the plugin's own event loop, after
    `registry_start`. With access control, the services are registered with the token for services
    from files. If the hook raises, the services of this plugin's sources are removed.
    """
    raise NotImplementedError
