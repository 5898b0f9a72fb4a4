"""The calls before an operator finishes an upgrade (`registry.agent.upgrades`)."""

from typing import override

import msgspec
from msgspec.structs import replace

from registry.acl.permissions import Permissions
from registry.calls.base import Call, LeaderCall
from registry.calls.self_checks import Findings
from registry.state.acl.declarations import any_token, needs
from registry.values.fields.levels import Need


class UpgradePlan(msgspec.Struct, frozen=True):
    """The feature levels before and after the finish. They are equal if no upgrade is open."""

    present_level: int
    new_level: int
    #: Reasons to keep the upgrade open, which the operator may overrule.
    objections: Findings


class UpgradePlanCall(LeaderCall[UpgradePlan], frozen=True, array_like=True):
    """Asks what finishing the upgrade would do. Raises `ServerTooOld` while a server is old."""

    method = "upgrade-plan"
    level = 3
    authorize = needs("operator", "write")
    takes_s = 10.0
    need = Need(level, "finishing the upgrade")

    @override
    def visible(self, permissions: Permissions, value: UpgradePlan) -> UpgradePlan:
        return replace(value, objections=Findings(value.objections.visible_to(permissions)))


class ClusterLevelCall(Call[int], frozen=True, array_like=True):
    """Asks any server for the feature level of its datacenter's data."""

    method = "cluster-level"
    level = 3
    authorize = any_token
    ignores_token = True
