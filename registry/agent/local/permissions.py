"""The permissions that the services and checks of this node need.

Access to a service depends on its name. Access to a check depends on its service, or on the node if
it has no service. Ids are shared by all clients, so a registration also needs the permission for
each record that it would replace.
"""

from registry.acl.permissions import ALL_PERMISSIONS, Permission, Permissions
from registry.agent.local.definition_records import service_checks
from registry.agent.local.maintenance import maintenance_id
from registry.agent.local.state import LocalState
from registry.agent.records import LocalCheck
from registry.characters import fold
from registry.enums import Access
from registry.errors import Decision, NotFound, PermissionDenied
from registry.values.acl import HIDDEN
from registry.values.catalog import SERF_CHECK_ID, aliases_of, is_maintenance_id
from registry.values.definitions import CheckDefinition, ServiceDefinition
from registry.values.text.quote import quote


class LocalPermissions:
    """What one token may do with the local records. `validate_*` raise `PermissionDenied`."""

    def __init__(self, local: LocalState, permissions: Permissions) -> None:
        self._local = local
        self._permissions = permissions

    def shows(self, check: LocalCheck) -> bool:
        return self._permissions.allows(*self._need(check.service_id, "read"))

    def validate_service(self, service_id: str, access: Access) -> None:
        """Require `access` to a service. With access control on, an unknown id is `NotFound`."""
        if self._local.service(service_id):
            self._validate_owner(service_id, access)
        elif self._permissions is not ALL_PERMISSIONS:
            raise _unknown("service", service_id)

    def validate_check_change(self, check_id: str) -> None:
        """Require write access to a check. With access control on, an unknown id is `NotFound`."""
        if check := self._local.check(check_id):
            self._validate_owner(check.service_id, "write")
        elif self._permissions is not ALL_PERMISSIONS:
            raise _unknown("check", check_id)

    def validate_new_service(self, service: ServiceDefinition) -> None:
        if self._permissions is ALL_PERMISSIONS:
            return
        runs_program = any(map(self._local.counts_as_script, service.checks))
        (self._enforced() if runs_program else self)._validate_new_service(service)

    def _validate_new_service(self, service: ServiceDefinition) -> None:
        for name in (service.name, *aliases_of(service.name, service.meta)):
            self._permissions.validate("service", name, "write")
        if self._local.service(service_id := service.id or service.name):
            self._validate_owner(service_id, "write")
        if destination := (service.proxy or {}).get("DestinationServiceName"):
            self._permissions.validate("service", str(destination), "write")
        for check in service_checks(service):
            self._validate_check_id(check)

    def validate_new_check(self, check: CheckDefinition) -> None:
        """Require the permissions to add a check. Raises `Rejected` if its service is unknown."""
        if self._permissions is ALL_PERMISSIONS:
            return
        runs_program = self._local.counts_as_script(check)
        (self._enforced() if runs_program else self)._validate_new_check(check)

    def _validate_new_check(self, check: CheckDefinition) -> None:
        self._local.validate_owner(check.service_id)
        self._validate_owner(check.service_id, "write")
        self._validate_check_id(check)

    def _enforced(self) -> LocalPermissions:
        """Return permissions that are enforced even in observe mode, for script checks."""
        return LocalPermissions(self._local, self._permissions.enforced)

    def _validate_check_id(self, check: CheckDefinition) -> None:
        check_id = check.id or check.name
        if self._local.check(check_id):
            self.validate_check_change(check_id)
        folded = fold(check_id)  # the catalog ignores the case of ids
        # A check with a reserved id could hide the node's failure, or block the maintenance mode of
        # another service.
        is_reserved = folded == fold(SERF_CHECK_ID) or is_maintenance_id(folded)
        if is_reserved and check_id != maintenance_id(check.service_id):
            self._validate_owner("", "write")

    def _need(self, service_id: str, access: Access) -> Permission:
        if not service_id:
            return Permission("node", self._local.node_name, access)
        service = self._local.services[self._local.service_ids.of(service_id)]
        return Permission("service", service.definition.name, access)

    def _validate_owner(self, service_id: str, access: Access) -> None:
        """Validate the permission on a service, or on the node if `service_id` is ""."""
        permissions = self._permissions
        need = self._need(service_id, access)
        if permissions.allows(*need):
            return
        if service_id and not permissions.enforced.would_allow("service", need.name, "read"):
            # The client sent only the service's id, and must not learn the service's name.
            hidden = Decision(need._replace(name=HIDDEN), False, permissions.accessor, "", "")
            raise PermissionDenied(decision=hidden)
        raise PermissionDenied(decision=permissions.explain(need))


def _unknown(kind: str, given_id: str) -> NotFound:
    advice = f"Ensure that the {kind} ID is passed, not the {kind} name."
    return NotFound(f"Unknown {kind} ID {quote(given_id)}. {advice}")
