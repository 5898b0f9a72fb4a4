"""The objects of access control: tokens, policies and roles."""

from typing import Annotated, Final, override

import msgspec

from registry.enums import Access, Resource
from registry.values.fields.bounds import Bound, TimeMs, Unsigned

MANAGEMENT_POLICY_ID: Final = "00000000-0000-0000-0000-000000000001"
MANAGEMENT_POLICY_NAME: Final = "global-management"
READ_ONLY_POLICY_ID: Final = "00000000-0000-0000-0000-000000000002"
READ_ONLY_POLICY_NAME: Final = "builtin/global-read-only"
ANONYMOUS_ACCESSOR: Final = "00000000-0000-0000-0000-000000000002"
ANONYMOUS_SECRET: Final = "anonymous"

#: Shown in place of a secret, or of a name that the reader may not see.
HIDDEN: Final = "<hidden>"

_ZoneOffset = Annotated[int, Bound(ge=-86_399, le=86_399)]
_RestNs = Annotated[int, Bound(ge=0, le=999_999)]

#: Fields that are imported from a Consul snapshot only so that the API shows the same values as
#: Consul did. They do not affect permissions. The hash is shown until the record is changed.
DISPLAY_FIELDS: Final = ("consul_hash", "time_details")


class AclLink(msgspec.Struct, frozen=True, omit_defaults=True):
    """A reference to a policy or a role. A request gives the id or the name; the id is stored."""

    id: str = ""
    name: str = ""


class ServiceIdentity(msgspec.Struct, frozen=True, omit_defaults=True):
    """The permissions to register one service and its proxy, and to discover all services."""

    service_name: str = ""
    datacenters: tuple[str, ...] = ()  # empty = all


class NodeIdentity(msgspec.Struct, frozen=True, omit_defaults=True):
    """The permissions that the agent of one node needs."""

    node_name: str = ""
    datacenter: str = ""


class TemplateVariables(msgspec.Struct, frozen=True, omit_defaults=True):
    name: str = ""


class TemplatedPolicy(msgspec.Struct, frozen=True, omit_defaults=True):
    """The permissions of a built-in template (`registry.acl.templates`) with its variables."""

    template_name: str = ""
    template_variables: TemplateVariables | None = None
    datacenters: tuple[str, ...] = ()  # empty = all

    @property
    def variable(self) -> str:
        """The template's only variable, `name`, or ""."""
        return self.template_variables.name if self.template_variables else ""


class Policy(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A named set of ACL rules, in text form."""

    id: str = ""
    name: str = ""
    description: str = ""
    rules: str = ""
    datacenters: tuple[str, ...] = ()  # where the rules apply; empty = everywhere
    consul_hash: bytes = b""  # see `DISPLAY_FIELDS`
    create_index: Unsigned = 0
    modify_index: Unsigned = 0


class AclRole(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A named set of policies and identities."""

    id: str = ""
    name: str = ""
    description: str = ""
    policies: tuple[AclLink, ...] = ()
    service_identities: tuple[ServiceIdentity, ...] = ()
    node_identities: tuple[NodeIdentity, ...] = ()
    templated_policies: tuple[TemplatedPolicy, ...] = ()
    consul_hash: bytes = b""  # see `DISPLAY_FIELDS`
    create_index: Unsigned = 0
    modify_index: Unsigned = 0


class TimeDetails(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The sub-millisecond part and the time zone of a token's times, as imported from Consul."""

    created_rest_ns: _RestNs = 0
    created_zone_s: _ZoneOffset = 0
    expires_rest_ns: _RestNs = 0


class Token(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An ACL token: a secret and its permissions. `accessor_id` is its public identifier."""

    accessor_id: str = ""
    secret_id: str = ""
    name: str = ""  # a label; it need not be unique
    description: str = ""
    policies: tuple[AclLink, ...] = ()
    roles: tuple[AclLink, ...] = ()
    service_identities: tuple[ServiceIdentity, ...] = ()
    node_identities: tuple[NodeIdentity, ...] = ()
    templated_policies: tuple[TemplatedPolicy, ...] = ()
    local: bool = False  # valid only in the datacenter that stores it
    auth_method: str = ""  # the auth method that issued the token at a login
    subject: str = ""  # who has logged in
    expires_ms: TimeMs = 0  # 0 = never
    expires_zone_s: _ZoneOffset = 0  # the UTC offset in which the client gave the expiry
    created_ms: TimeMs = 0
    legacy_type: str = ""  # "client" or "management" for a token of the old endpoints
    rules: str = ""  # a legacy token's rules, in the old syntax
    consul_hash: bytes = b""  # see `DISPLAY_FIELDS`
    time_details: TimeDetails | None = None
    create_index: Unsigned = 0
    modify_index: Unsigned = 0

    @override
    def __repr__(self) -> str:
        return f"Token(accessor_id={self.accessor_id!r})"  # keeps the secret out of logs

    def is_expired(self, now_ms: int) -> bool:
        return 0 < self.expires_ms <= now_ms


class AclReplicationStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of ACL replication from the primary datacenter, with the primary's indexes."""

    enabled: bool = False
    running: bool = False
    source_datacenter: str = ""
    replication_type: str = ""  # "policies" (with roles), or "tokens" for everything
    replicated_index: int = 0
    replicated_role_index: int = 0
    replicated_token_index: int = 0
    last_success_ms: int = 0
    last_error_ms: int = 0
    last_error_message: str = ""  # "" after a success


class TokenUsage(msgspec.Struct):
    """The permissions that one token has used, each as resource, name and access."""

    since_ms: int
    needs: set[tuple[Resource, str, Access]] = msgspec.field(default_factory=set)
    is_complete: bool = True  # False if some uses could not be recorded
