"""The ways to ask about a right agree with each other, through each wrapper of permissions."""

from collections.abc import Callable

import pytest

from registry.acl.filtered_results import FilteringPermissions
from registry.acl.observe_mode import ObservingPermissions
from registry.acl.permissions import (
    ALL_PERMISSIONS,
    READ_ALL,
    CommonPermissions,
    Permission,
    Permissions,
)
from registry.acl.rules import AclRule
from registry.acl.usage import RecordingPermissions
from registry.state.acl.rechecked import CheckedPermissions

RULES = Permissions([AclRule("service", "web", False, "write"), AclRule("node", "", True, "read")])

#: Whether the rules allow it, and whether observe mode does.
ANSWERS = {
    Permission("service", "web", "write"): (True, True),
    Permission("service", "db", "read"): (False, True),
    Permission("node", "", READ_ALL): (True, True),
    Permission("service", "", READ_ALL): (False, True),
    Permission("operator", "", "read"): (False, True),
    Permission("acl", "", "read"): (False, False),
    Permission("key", "a", "read-secret"): (False, False),
    Permission("key", "_rexec/a", "write"): (False, False),
}

WRAPPERS: dict[str, Callable[[Permissions], Permissions]] = {
    "none": lambda permissions: permissions,
    "filtering": FilteringPermissions,
    "checked": CheckedPermissions,
    "common": lambda permissions: CommonPermissions(ALL_PERMISSIONS, permissions),
}


@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize("observes", [False, True], ids=["recording", "observing"])
def test_only_allows_records_and_only_enforced_ignores_observe_mode(
    wrapper: str, observes: bool
) -> None:
    used: list[Permission] = []
    recording = RecordingPermissions(RULES, used.append)
    observing = ObservingPermissions(RULES, used.append, lambda denial: None)
    permissions = WRAPPERS[wrapper](observing if observes else recording)
    for permission, (by_rules, by_observing) in ANSWERS.items():
        expected = by_observing if observes else by_rules
        used.clear()
        assert permissions.would_allow(*permission) is expected, permission
        assert permissions.enforced.would_allow(*permission) is by_rules, permission
        assert used == []
        assert permissions.allows(*permission) is expected, permission
        assert used == [permission] * expected
        assert permissions.enforced.allows(*permission) is by_rules, permission


def test_observe_mode_does_not_widen_the_other_part_of_common_permissions() -> None:
    observing = ObservingPermissions(RULES, lambda used: None, lambda denial: None)
    permissions = CommonPermissions(RULES, observing)
    assert (observing.hides_some("service"), permissions.hides_some("service")) == (False, True)
    assert not permissions.would_allow("service", "db", "read")
