"""Says why DNS returns an instance of a service or not, by the rules that `resolver` applies."""

import re
from dataclasses import dataclass
from functools import cached_property

import dns.exception
import dns.name
from dns.rdatatype import RdataType

from registry.features.dns import records
from registry.features.dns.names import Lookup, LookupKind, domain_name, labels_of, parse, zone_of
from registry.features.dns.resolver import selected
from registry.features.dns.rules import Rules
from registry.state.catalog.lookup import has_tags, wanted_tags
from registry.values.catalog import CRITICAL, InstanceHealth, is_maintenance_id
from registry.values.health import traffic
from registry.values.steering import is_drain

_HOST_LABEL = re.compile(r"[A-Za-z0-9.-]+")


def lookup_of(text: str, rules: Rules) -> Lookup | None:
    """Parse a DNS name in our domains, or take any other text as a service name.

    Return None for a DNS name of an unknown form.
    """
    try:
        name = domain_name(text)
    except ValueError:
        return Lookup(LookupKind.SERVICE, text)
    zone = zone_of(name, rules.domains)
    if zone is None or name == zone:  # "consul" is both the default domain and a service
        return Lookup(LookupKind.SERVICE, text)
    return parse(name, zone, RdataType.SRV)


def name_of(lookup: Lookup, rules: Rules) -> str:
    """Return the DNS name that asks for a service."""
    domain = rules.domains[0].to_text(omit_final_dot=True)
    where = lookup.datacenter
    if lookup.port:
        where = f"{lookup.port}.port" + (where and f".{where}.dc")
    return ".".join(filter(None, (lookup.tag, lookup.name, lookup.kind.value, where, domain)))


def name_error(lookup: Lookup, rules: Rules) -> str | None:
    """Return why this service and tag cannot be expressed as a DNS name, or None."""
    try:
        dns.name.Name([*(labels_of(name_of(lookup, rules)) or (b"", b"")), b""])
    except dns.exception.DNSException:
        return "The name is not valid in DNS: a label has 1 to 63 bytes, and a name up to 255."
    return None


def name_warning(lookup: Lookup) -> str | None:
    if _HOST_LABEL.fullmatch(lookup.name):
        return None
    return "Some resolvers reject names with characters other than letters, digits and hyphens."


@dataclass(frozen=True)
class Judge:
    """Explains for one DNS name why each instance is in the answers or not."""

    lookup: Lookup
    rules: Rules
    instances: list[InstanceHealth]

    @cached_property
    def _weights(self) -> dict[tuple[str, str], int]:
        """Map `(node, service id)` to the weight, for each instance that DNS may return."""
        asked = selected(self.lookup, self.instances)
        rules = self.rules
        found = traffic.preferred(asked, rules.locality, only_passing=rules.only_passing)
        return {(each.node.node, each.service.id): traffic.weight_of(each) for each in found}

    @cached_property
    def _weight_max(self) -> int:
        return max(self._weights.values())

    def exclusions(self, instance: InstanceHealth) -> list[str]:
        """Return the reasons why DNS never returns this instance. Empty if it can be returned."""
        lookup = self.lookup
        found = []
        if not traffic.is_healthy(instance, only_passing=self.rules.only_passing):
            found.append(_health_reason(instance))
        if lookup.tag and not has_tags(instance.service.tags, wanted_tags([lookup.tag])):
            found.append(f'it lacks the tag "{lookup.tag}"')
        if lookup.port and not records.port_named(instance, lookup.port):
            found.append(f'it has no port named "{lookup.port}"')
        if not found and (instance.node.node, instance.service.id) not in self._weights:
            found.append(traffic.NOT_PREFERRED)
        address = self._address(instance)
        if records.ip_of(address) is None and records.host_name(address) is None:
            found.append(f'its address "{address}" is neither an IP address nor a host name')
        return found

    def limits(self, instance: InstanceHealth) -> list[str]:
        """Return remarks on an instance that DNS does return, such as a low weight."""
        found = []
        ip = records.ip_of(self._address(instance))
        if instance.fails_open:
            found.append("it does not pass, but too few do, so the service fails open")
        elif not traffic.is_healthy(instance, only_passing=True):
            found.append("a warning excludes it only with dns_config.only_passing")
        if (weight := traffic.weight_of(instance)) <= 0:
            found.append("its weight in SRV answers is 0, so clients rarely choose it")
        if weight < self._weight_max:
            found.append(
                f"its weight is {weight} and the highest is {self._weight_max}, "
                f"so it is in {'only some' if weight else 'no'} A and AAAA answers"
            )
        if ip is None:
            found.append(
                "its address is a host name, so it is in SRV answers; A and AAAA answers have "
                "one host name at most, and only if they have no IP address"
            )
        elif len(ip) > 4:
            found.append("its address is IPv6, so it is not in A answers")
        return found

    def _address(self, instance: InstanceHealth) -> str:
        is_remote = self.lookup.datacenter not in ("", self.rules.datacenter)
        return records.place_of(instance, wan=self.rules.translate_wan and is_remote).address


def _health_reason(instance: InstanceHealth) -> str:
    critical = [each for each in instance.checks if each.status == CRITICAL]
    if not critical:
        return "a check is not passing, and dns_config.only_passing is set"
    if any(map(is_drain, critical)):
        return "it is drained"
    if planned := [each for each in critical if is_maintenance_id(each.check_id)]:
        return f"{'it' if planned[0].service_id else 'its node'} is in maintenance"
    return f"a check {'' if critical[0].service_id else 'of its node '}is critical"
