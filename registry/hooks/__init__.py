"""All plugin hooks: the reference for plugin authors.

A plugin is a module or object with functions that are marked with `@hookimpl` and named like one of
the specifications below. The agent finds it by entry point (group `registry`) or in a
`-plugin-dir`. An implementation may omit arguments that it does not need. The built-in features
use the same hooks.

The docstring of each hook says when it is called, where it runs, whether it may block, what it may
return, and the effect of an exception. In all cases the log, the metrics and `/v1/agent/plugins`
name a plugin that raises, and the agent continues. Replicated state never depends on a plugin.

Plugin code runs outside the agent's main thread.
Async functions run on an event loop that belongs to the plugin. Other functions run in the plugin's
worker threads, and may block. Each call has a time limit. Only the storage engine and the log
engine in use run in the main thread.

A plugin with required settings is inactive until the configuration has them. If a reload adds the
settings, the hooks that are called "once at start" are called then.

If two plugins register the same name (a check type `http`, an API route), the first one keeps it.
Built-in features come first, then installed plugins by name, then plugin directories.
"""

from registry.hooks.checks import (
    CheckResult,
    CheckRunner,
    CheckStatus,
    CheckTarget,
    CheckType,
    TargetRunner,
    registry_check_types,
)
from registry.hooks.cluster import (
    DiscoveryFailed,
    DiscoveryProvider,
    LeaderTask,
    LoginClaims,
    LoginRefused,
    LoginType,
    RolloutInstance,
    RolloutJudge,
    RolloutStep,
    SelfCheck,
    StepVerdict,
    registry_discovery_providers,
    registry_leader_tasks,
    registry_login_types,
    registry_rollout_judges,
    registry_self_checks,
)
from registry.hooks.definitions import (
    DefinitionSource,
    ServiceSource,
    ServiceTransform,
    SourcedCheck,
    SourcedService,
    registry_definition_sources,
    registry_service_sources,
    registry_service_transforms,
)
from registry.hooks.interfaces import (
    CliCommand,
    FrontEnd,
    FrontEndServer,
    HttpRoute,
    PanelRequest,
    RouteCaller,
    RouteState,
    ServerConnection,
    ServerProtocol,
    UiPanel,
    registry_cli_commands,
    registry_front_ends,
    registry_http_routes,
    registry_server_protocols,
    registry_ui_panels,
)
from registry.hooks.lifecycle import (
    CallHandler,
    PluginContext,
    PluginMetrics,
    PluginTasks,
    Secret,
    registry_calls,
    registry_permissions,
    registry_settings,
    registry_settings_changed,
    registry_start,
    registry_stop,
)
from registry.hooks.markers import MANAGEMENT_ONLY, RequiredPermission, hookimpl
from registry.hooks.storage import (
    AppendRefused,
    EngineDescription,
    ExternalLog,
    Item,
    KeyService,
    LogEngine,
    LogTrimmed,
    StorageEngine,
    registry_key_services,
    registry_log_engines,
    registry_storage_engines,
)
from registry.hooks.watches import (
    Change,
    ChangeKind,
    ChangeSink,
    CursorLost,
    KvValidator,
    KvWrite,
    Origin,
    UserEvent,
    WatchData,
    WatchHandler,
    WriteRefused,
    registry_change_sinks,
    registry_kv_validators,
    registry_watch_handlers,
)
from registry.storage.format import check_format
from registry.storage.memory import MemoryStore
from registry.storage.store import Batch, Reader, Snapshot, Staged, Store, prefix_stop
from registry.values.definitions import CheckDefinition, WatchDefinition
from registry.values.findings import Finding, Severity

__all__ = [  # noqa: RUF022 - reports list the hooks in this order
    "registry_settings",
    "registry_permissions",
    "registry_start",
    "registry_stop",
    "registry_settings_changed",
    "registry_storage_engines",
    "registry_log_engines",
    "registry_check_types",
    "registry_definition_sources",
    "registry_service_transforms",
    "registry_service_sources",
    "registry_watch_handlers",
    "registry_change_sinks",
    "registry_kv_validators",
    "registry_key_services",
    "registry_http_routes",
    "registry_login_types",
    "registry_discovery_providers",
    "registry_ui_panels",
    "registry_front_ends",
    "registry_server_protocols",
    "registry_leader_tasks",
    "registry_rollout_judges",
    "registry_self_checks",
    "registry_calls",
    "registry_cli_commands",
    "AppendRefused",
    "Batch",
    "CallHandler",
    "Change",
    "ChangeKind",
    "ChangeSink",
    "CheckDefinition",
    "CheckResult",
    "CheckTarget",
    "TargetRunner",
    "UserEvent",
    "WatchData",
    "CheckRunner",
    "CheckStatus",
    "CheckType",
    "CliCommand",
    "CursorLost",
    "DefinitionSource",
    "DiscoveryFailed",
    "DiscoveryProvider",
    "EngineDescription",
    "ExternalLog",
    "Finding",
    "FrontEnd",
    "FrontEndServer",
    "HttpRoute",
    "Item",
    "KeyService",
    "KvValidator",
    "KvWrite",
    "LeaderTask",
    "LogEngine",
    "LogTrimmed",
    "LoginClaims",
    "LoginRefused",
    "LoginType",
    "MANAGEMENT_ONLY",
    "MemoryStore",
    "Origin",
    "PanelRequest",
    "PluginContext",
    "PluginMetrics",
    "PluginTasks",
    "Reader",
    "RequiredPermission",
    "RolloutInstance",
    "RolloutJudge",
    "RolloutStep",
    "RouteCaller",
    "RouteState",
    "Secret",
    "SelfCheck",
    "ServerConnection",
    "ServerProtocol",
    "ServiceSource",
    "ServiceTransform",
    "Severity",
    "Snapshot",
    "SourcedCheck",
    "SourcedService",
    "Staged",
    "StepVerdict",
    "StorageEngine",
    "Store",
    "UiPanel",
    "WatchDefinition",
    "WatchHandler",
    "WriteRefused",
    "check_format",
    "hookimpl",
    "prefix_stop",
]
