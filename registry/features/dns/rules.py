"""The DNS configuration of an agent, prepared for lookups."""

import msgspec
from dns.name import Name

from registry.characters import fold
from registry.config.values import AgentConfig, DnsConfig, Soa
from registry.features.dns.names import domain_name
from registry.features.dns.records import TTL_MAX
from registry.values.catalog import Locality
from registry.values.text.durations import SECOND

#: Most records in a plain UDP answer, whatever the configuration says.
UDP_RECORDS_MAX = 8


class Rules(msgspec.Struct, frozen=True):
    """The DNS settings of an agent. TTLs are in seconds.

    A view or a follower may answer if its data is at most `age_max_s` old. If that is None, only
    the leader may answer.
    """

    datacenter: str
    locality: Locality
    domains: tuple[Name, ...]
    node_ttl: int
    exact_ttls: dict[str, int]
    prefix_ttls: tuple[tuple[str, int], ...]  # longest prefix first
    soa: Soa
    only_passing: bool
    a_record_limit: int  # 0: no limit
    udp_answer_limit: int
    truncate: bool
    compress: bool
    meta_txt: bool
    translate_wan: bool
    recursors: tuple[str, ...]
    recursor_timeout_s: float
    age_max_s: float | None
    shuffles_recursors: bool = False
    has_acls: bool = False

    @classmethod
    def from_config(cls, config: AgentConfig) -> Rules:
        """Build the rules from the configuration. Raise `ValueError` for an invalid domain."""
        given = config.dns_config
        ttls = {fold(name): ttl_seconds(ttl) for name, ttl in given.service_ttl_ns.items()}
        prefixes = {name[:-1]: ttl for name, ttl in ttls.items() if name.endswith("*")}
        names = [name for name in (config.domain, config.alt_domain) if name]
        return cls(
            datacenter=config.datacenter.lower(),
            locality=config.own_locality,
            domains=tuple(map(domain_name, names)),
            node_ttl=ttl_seconds(given.node_ttl_ns),
            exact_ttls={name: ttl for name, ttl in ttls.items() if not name.endswith("*")},
            prefix_ttls=tuple(sorted(prefixes.items(), key=lambda item: -len(item[0]))),
            soa=given.soa,
            only_passing=given.only_passing,
            a_record_limit=given.a_record_limit,
            udp_answer_limit=min(given.udp_answer_limit, UDP_RECORDS_MAX),
            truncate=given.enable_truncate,
            compress=not given.disable_compression,
            meta_txt=given.enable_additional_node_meta_txt,
            translate_wan=config.translate_wan_addrs,
            recursors=config.recursors,
            recursor_timeout_s=given.recursor_timeout_ns / SECOND,
            age_max_s=_age_max_s(given),
            shuffles_recursors=given.recursor_strategy == "random",
            has_acls=config.acl.enabled,
        )

    def service_ttl(self, service: str) -> int:
        """Return the TTL for the exact name, else for the longest matching `prefix*`, else 0."""
        name = fold(service)
        if name in self.exact_ttls:
            return self.exact_ttls[name]
        return next((ttl for prefix, ttl in self.prefix_ttls if name.startswith(prefix)), 0)


def _age_max_s(given: DnsConfig) -> float | None:
    if given.use_cache and given.cache_max_age_ns > 0:
        return min(given.max_stale_ns, given.cache_max_age_ns) / SECOND
    return given.max_stale_ns / SECOND if given.allow_stale or given.use_cache else None


def ttl_seconds(nanoseconds: int) -> int:
    return min(max(0, nanoseconds // SECOND), TTL_MAX)
