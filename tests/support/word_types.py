"""Misspelt words, which `make types` must find. As in `result_types.py`, this code never runs."""

from registry.acl.permissions import Permissions
from registry.acl.rules import AclRule
from registry.appconfig.files.paths import Place
from registry.config.values import AgentConfig
from registry.features.appconfig.rollout.records import Rollout
from registry.features.appconfig.tables.reports import Report
from registry.hooks import Change
from registry.http.operations import Requires
from registry.state.acl.declarations import needs
from registry.state.base import Event, ReadOptions, Refused
from registry.state.sessions import SessionCreate
from registry.state.txn import KvOperation
from registry.values.definitions import CheckDefinition, WatchDefinition
from registry.values.leases import Lease


def in_permissions(permissions: Permissions) -> None:
    permissions.validate("service", "web", "read")
    permissions.validate("servcie", "web", "read")  # type: ignore[arg-type]
    permissions.allows("service", "web", "raed")  # type: ignore[arg-type]
    needs("opertor", "read")  # type: ignore[arg-type]
    Requires("agent", "", "wirte")  # type: ignore[arg-type]
    AclRule("key", "", True, "dney")  # type: ignore[arg-type]


def in_requests(options: ReadOptions) -> bool:
    Refused("no", "not_found")  # type: ignore[arg-type]
    KvOperation(verb="delete_tree", key=b"")  # type: ignore[arg-type]
    SessionCreate(node="n", behavior="relase")  # type: ignore[arg-type]
    Event("realease", "made")  # type: ignore[arg-type]
    Event("release", "promotd")  # type: ignore[arg-type]
    return options.mode == "stael"  # type: ignore[comparison-overlap]


def in_the_config_server(rollout: Rollout, report: Report, place: Place) -> list[bool]:
    return [
        rollout.phase == "bakeing",  # type: ignore[comparison-overlap]
        report.state == "aplied",  # type: ignore[comparison-overlap]
        place.dialect == "sprnig",  # type: ignore[comparison-overlap]
        place.format == "yml",  # type: ignore[comparison-overlap]
        place.role == "value",  # type: ignore[comparison-overlap]
    ]


def in_definitions(watch: WatchDefinition, check: CheckDefinition, lease: Lease) -> list[bool]:
    return [
        watch.type == "key_prefix",  # type: ignore[comparison-overlap]
        check.status == "pasing",  # type: ignore[comparison-overlap]
        lease.status == "warn",  # type: ignore[comparison-overlap]
    ]


def in_settings_and_hooks(config: AgentConfig, change: Change) -> list[bool]:
    return [
        config.acl.mode == "enforcing",  # type: ignore[comparison-overlap]
        config.acl.default_policy == "alow",  # type: ignore[comparison-overlap]
        config.acl.down_policy == "extend_cache",  # type: ignore[comparison-overlap]
        change.kind == "key",  # type: ignore[comparison-overlap]
    ]
