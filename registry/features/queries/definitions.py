"""A prepared query: a stored search for the instances of a service."""

import msgspec

from registry.values.fields.bounds import Unsigned

PREFIX_TEMPLATE = "name_prefix_match"


class Template(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    type: str = ""  # "" (no template) or PREFIX_TEMPLATE
    regexp: str = ""
    remove_empty_tags: bool = False


class FailoverTarget(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    datacenter: str = ""


class Failover(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Datacenters to query if this one has no healthy instance."""

    nearest_n: int = 0
    datacenters: tuple[str, ...] | None = None
    targets: tuple[FailoverTarget, ...] | None = None  # the newer form of `datacenters`

    def named_datacenters(self) -> list[str]:
        return [*(self.datacenters or ()), *(each.datacenter for each in self.targets or ())]


class ServiceQuery(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Says which instances a prepared query selects.

    None and empty collections are kept apart, because the API shows them differently.
    """

    service: str = ""
    failover: Failover = Failover()
    only_passing: bool = False
    ignore_check_ids: tuple[str, ...] | None = None
    near: str = ""
    tags: tuple[str, ...] | None = None  # required tags; "!tag" excludes a tag
    node_meta: dict[str, str] | None = None
    service_meta: dict[str, str] | None = None
    connect: bool = False


class PreparedQuery(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    id: str = ""
    name: str = ""
    session: str = ""  # the query is deleted when this session ends
    token: str = ""
    template: Template = Template()
    service: ServiceQuery = ServiceQuery()
    dns_ttl: str = ""  # a duration, as the client wrote it
    create_index: Unsigned = 0
    modify_index: Unsigned = 0
