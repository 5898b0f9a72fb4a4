"""`/v1/internal/dns/explain`: what this agent's DNS server returns for a service, and why."""

from collections.abc import Callable, Iterator
from dataclasses import replace

import msgspec

from registry.acl.filtered_results import Filtered
from registry.api_objects.diagnostics import DnsExplanationObject, DnsInstanceObject
from registry.errors import TokenNotFound
from registry.features.dns import explanation
from registry.features.dns.names import Lookup, LookupKind
from registry.features.dns.resolver import Read, choose_reading, health_query
from registry.features.dns.rules import Rules
from registry.http import subjects
from registry.http.api import ApiRequest, ReadResponse, Routes
from registry.http.operations import ErrorResponse, Parameter
from registry.http.reads import ask, read_response
from registry.http.requests.params import CONSISTENCY, DATACENTER
from registry.http.requests.targets import in_datacenter
from registry.runtime.background import in_background
from registry.state.base import ReadResult
from registry.state.catalog.health import ServiceHealth
from registry.values.catalog import InstanceHealth
from registry.values.sizes import limits

routes = Routes(is_namespaced=True)

_NAME = Parameter(
    "name",
    "A service, or its name in the agent's DNS domain.",
    missing=ErrorResponse(400, "Bad request: Must specify ?name with a service or its DNS name"),
)
_TAG = Parameter("tag", "Ask for the instances with this tag.")
_NO_SERVICE = ErrorResponse(
    400, 'Bad request: "…" is not the DNS name of a service; use the form [TAG.]NAME.service.…'
)
_PREPARED = ErrorResponse(
    400, 'Bad request: "…" is a prepared query; ask for the service that /v1/query/…/explain names'
)
_CONFLICT = ErrorResponse(400, 'Bad request: "…" does not go with this …; leave that out')


@routes.get(
    "/v1/internal/dns/explain",
    DATACENTER,
    *CONSISTENCY,
    _NAME,
    _TAG,
    _NO_SERVICE,
    _PREPARED,
    _CONFLICT,
)
async def explain(request: ApiRequest) -> ReadResponse[DnsExplanationObject]:
    """Explain which instances of a service this agent returns in DNS answers.

    The response lists the instances that the request's token may read, or none if the agent serves
    no DNS. `Problems` are faults that keep all instances out of the answers. An instance's
    `Reasons` say why it is excluded, or why only some answers have it. `Datacenter` is "" unless
    the request names one.
    """
    agent = request.agent
    rules = Rules.from_config(agent.config)
    lookup = _lookup(request, rules)
    request = in_datacenter(request, lookup.datacenter)
    if len(lookup.labels) > 1:
        lookup = await _reading(request, lookup, rules)
    found = await _read(request, lookup)
    problems = ["This agent serves no DNS: ports.dns is off."]
    notes = []
    instances: list[DnsInstanceObject] = []
    if is_served := bool(agent.config.listen_addresses("dns")):
        problems, instances = await _judge(request, lookup, rules, found)
        notes = list(_notes(lookup, rules, sum(each.included for each in instances)))
    shown = DnsExplanationObject(
        name=explanation.name_of(lookup, rules),
        service=lookup.name,
        tag=lookup.tag,
        datacenter=lookup.datacenter,
        connect=lookup.kind is LookupKind.CONNECT,
        is_served=is_served,
        problems=problems,
        notes=notes,
        instances=instances,
    )
    return read_response(health_query(lookup), found, shown)


def _lookup(request: ApiRequest, rules: Rules) -> Lookup:
    name = _NAME.of(request)
    tag = _TAG.of(request)
    limits.NAME.validate(len(tag), "tag")  # the response repeats it for each instance
    datacenter = DATACENTER.of(request).lower()
    lookup = explanation.lookup_of(name, rules)
    if lookup and lookup.kind is LookupKind.QUERY:
        raise _PREPARED.error(name, lookup.name)
    if not (lookup and lookup.name and lookup.kind in (LookupKind.SERVICE, LookupKind.CONNECT)):
        raise _NO_SERVICE.error(name, rules.domains[0].to_text(omit_final_dot=True))
    if tag and (lookup.tag or lookup.port or lookup.kind is LookupKind.CONNECT):
        raise _CONFLICT.error(name, "tag")
    if datacenter and lookup.datacenter not in ("", datacenter):
        raise _CONFLICT.error(name, "datacenter")
    return replace(lookup, tag=lookup.tag or tag, datacenter=lookup.datacenter or datacenter)


async def _reading(request: ApiRequest, lookup: Lookup, rules: Rules) -> Lookup:
    """Split a dotted name into tag and service as DNS would, but with the caller's token."""
    steps = choose_reading(lookup, rules)
    value = None
    try:
        while True:
            step = steps.send(value)
            assert isinstance(step, Read)
            if isinstance(step.query, ServiceHealth):
                request.declare(subjects.of_service(step.query.name))
            value = (await ask(request, step.query)).value
    except StopIteration as end:
        chosen: Lookup = end.value[0]
        return chosen


async def _ambiguity_error(request: ApiRequest, lookup: Lookup, rules: Rules) -> str | None:
    parsed = explanation.lookup_of(explanation.name_of(lookup, rules), rules)
    if "." not in lookup.name or parsed is None:
        return None
    if (other := await _reading(request, parsed, rules)).name == lookup.name:
        return None
    return (
        f'DNS takes this name for the service "{other.name}" with the tag "{other.tag}". '
        f"_{lookup.name}._{lookup.tag or 'tcp'}.service has no other meaning."
    )


async def _read(request: ApiRequest, lookup: Lookup) -> ReadResult[list[InstanceHealth]]:
    request.declare(subjects.of_service(lookup.name))
    if lookup.kind is LookupKind.CONNECT:
        request.declare(subjects.of_paths(f"/v1/health/connect/{lookup.name}"))
    return await ask(request, health_query(lookup))


async def _judge(
    request: ApiRequest, lookup: Lookup, rules: Rules, found: ReadResult[list[InstanceHealth]]
) -> tuple[list[str], list[DnsInstanceObject]]:
    """Return the problems that affect all instances, and whether DNS returns each instance."""
    if not found.value:  # do not reveal the DNS token's rights to a caller that sees no instance
        return [], []
    name_error = explanation.name_error(lookup, rules) or await _ambiguity_error(
        request, lookup, rules
    )
    errors = (name_error, _age_error(rules, found))
    problems = [each for each in errors if each]
    try:
        denials = await _denials(request, lookup, found.value[0].service.name)
    except TokenNotFound:
        denials = _no_denials
        problems.append("The DNS token of this agent does not exist, so DNS answers SERVFAIL.")
    judge = explanation.Judge(lookup, rules, found.value)

    def verdict(each: InstanceHealth) -> DnsInstanceObject:
        reasons = judge.exclusions(each) + denials(each)
        is_included = not (reasons or problems)
        reasons = judge.limits(each) if is_included else reasons
        return DnsInstanceObject(each.node.node, each.service.id, is_included, reasons)

    verdicts = map(verdict, found.value)
    return problems, await in_background(lambda throttle: list(throttle.through(verdicts)))


def _age_error(rules: Rules, found: ReadResult) -> str | None:
    if found.known_leader:
        return None
    if rules.age_max_s is None:
        return "There is no leader and dns_config.allow_stale is off, so DNS answers SERVFAIL."
    if found.last_contact_ms > rules.age_max_s * 1000:
        return "There is no leader and dns_config allows no data this old, so DNS answers SERVFAIL."
    return None


def _no_denials(instance: InstanceHealth) -> list[str]:
    return []


async def _denials(
    request: ApiRequest, lookup: Lookup, service: str
) -> Callable[[InstanceHealth], list[str]]:
    """Return a function that names the permission that the DNS token lacks for an instance."""
    if not request.agent.config.acl.enabled:
        return _no_denials
    caller = msgspec.structs.replace(request.caller, token=request.agent.acl.tokens.dns)
    as_dns = msgspec.structs.replace(request, caller=caller)
    read = await ask(as_dns, health_query(lookup), request.options)
    if read.filtered is Filtered.NO:
        return _no_denials
    visible = {(each.node.node, each.service.id) for each in read.value}
    reads_service = (await caller.permissions()).enforced.would_allow("service", service, "read")
    is_local = caller.is_home  # another datacenter may have other policies

    def denials(each: InstanceHealth) -> list[str]:
        if (each.node.node, each.service.id) in visible:
            return []
        needs = [f'service:read on "{each.service.name}"', f'node:read on "{each.node.node}"']
        lacks = (
            needs[reads_service]
            if is_local and each.service.name == service
            else " or ".join(needs)
        )
        return [f"the DNS token (acl.tokens.dns, else default) lacks {lacks}"]

    return denials


def _notes(lookup: Lookup, rules: Rules, included: int) -> Iterator[str]:
    if warning := explanation.name_warning(lookup):
        yield warning
    if included > rules.udp_answer_limit:
        yield f"An answer over UDP without EDNS has at most {rules.udp_answer_limit} of them."
    if 0 < rules.a_record_limit < included:
        yield f"dns_config.a_record_limit allows {rules.a_record_limit} addresses in an answer."
