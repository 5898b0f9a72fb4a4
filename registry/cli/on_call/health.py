"""`health`: the capacity of all services, or the instances of one."""

from collections.abc import Sequence

from msgspec.structs import replace

from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.on_call import capacity, screen
from registry.cli.on_call.capacity import STYLES, capacity_text, check_text, service_row
from registry.cli.on_call.reader import DEGRADED, OUTAGE, Reader
from registry.cli.responses import decode
from registry.spelling import closest_name, did_you_mean
from registry.values.health.capacity import InstanceState, ServiceState


@command("health [options] [SERVICE]", FORMAT, flags_anywhere=True, is_read=True)
def health(call: Invocation) -> int:
    """Lists the services by their lost capacity, or the instances of one service with their failing
    checks. An instance is healthy if no check of it or of its node is critical. Without a leader,
    it shows stale data and says so.

    The exit status is 2 if a service has no healthy instance, 3 if one has a critical, warning or
    flapping check, and 1 for an error. Drains and maintenance count only if they leave a service
    without a healthy instance.

    $ registry health payments
    """
    call.validate_argument_count(1)
    if call.arguments == [""]:
        raise CommandError("The name of the service is empty: leave it out to list all services")
    name = call.arguments[0] if call.arguments else ""
    with fails_as("Error reading health"):
        reader = Reader(call)
        entries = capacity.read_instances(reader, name)
        if not entries and (name or reader.incomplete):
            raise CommandError(screen.plain(no_instances_text(reader, name)))
        instances = capacity.instance_states(entries, capacity.read_histories(reader, name))
        services = capacity.service_states(instances)
        # JSON output includes each service's availability, which takes another request.
        if call.wants_json:
            rows = reader.optional("/v1/internal/ui/health/services", {"service": name or None})
            states = decode(rows or [], list[ServiceState])
            shares = {each.name: each.availability for each in states}
            services = [replace(each, availability=shares.get(each.name)) for each in services]
    if call.wants_json:
        reader.print_json({"Services": services} | ({"Instances": instances} if name else {}))
    else:
        if name:
            _print_instances(services[0], instances)
        else:
            screen.say_table(list(map(service_row, services)))
        reader.warn_of_limits()
    return reader.exit_status(_exit_status(services))


def _exit_status(services: Sequence[ServiceState]) -> int:
    failing = [each for each in services if each.is_failing]
    if any(not each.healthy for each in failing):
        return OUTAGE
    return DEGRADED if failing else 0


def no_instances_text(reader: Reader, name: str) -> str:
    """Say why the catalog shows no instance of a service, or of any if `name` is ""."""
    subject = f'of "{name}"' if name else "of any service"
    if reader.incomplete:
        return f"The token sees no instance {subject}: it needs service:read and node:read"
    local = {} if reader.datacenter else reader.optional("/v1/agent/services") or {}
    if any(each["Service"].lower() == name.lower() for each in local.values()):
        return (
            f"The catalog has no instance {subject}, but this agent has one: "
            "its log says if it cannot register it"
        )
    known = reader.optional("/v1/catalog/services") or ()
    return f"The catalog has no instance {subject}{did_you_mean(closest_name(name, known))}"


def _print_instances(service: ServiceState, instances: Sequence[InstanceState]) -> None:
    screen.say(f"{service.name}: {capacity_text(service)}", screen.BOLD)
    rows = []
    for each in instances:
        notable = [check for check in each.checks if check.is_notable]
        cells = [each.id, each.node, each.address, each.status, screen.since(each.since)]
        rows.append((STYLES[each.status], [*cells, check_text(notable[0]) if notable else ""]))
        for check in notable[1:]:
            cells = ["", "", "", check.status, screen.since(check.since), check_text(check)]
            rows.append((STYLES[check.status], cells))
    screen.say_table(rows, "  ")
