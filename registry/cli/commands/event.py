"""`event`: sends a user event."""

from registry.cli.command import (
    CommandError,
    Invocation,
    UsageError,
    command,
    fails_as,
    validate_pattern,
)
from registry.client import Client, key_path
from registry.values.text.goflags import Flag

FILTER_FLAGS = (
    Flag("node", "Only nodes whose name matches this regular expression.", default=""),
    Flag("service", "Only nodes with a service that matches this regular expression.", default=""),
    Flag("tag", "Only services with a tag that matches this regular expression.", default=""),
)


@command(
    "event [options] [payload]",
    Flag("name", "Name of the event; required.", default=""),
    *FILTER_FLAGS,
    http="client",
    is_consuls=True,
    shown_by="watch -type=event",
)
def event(call: Invocation) -> None:
    """Sends a user event to all nodes, or to those that match.

    $ registry event -name=deploy -service=web 1.2.3
    """
    if not call["name"]:
        raise UsageError("Event name must be specified")
    filters = validated_filters(call)
    if len(call.arguments) > 1:
        raise UsageError("Too many command line arguments.")
    payload = call.arguments[0] if call.arguments else ""
    call.agent_facts()
    with fails_as("Error firing event"):
        fired = fire(call.client, call["name"], filters, payload.encode(errors="surrogateescape"))
    print(f"Event ID: {fired}")


def validated_filters(call: Invocation) -> dict[str, str | None]:
    """The filter flags as HTTP parameters. Raises `CommandError` if they are invalid."""
    for flag in FILTER_FLAGS:
        validate_pattern(call[flag.name], f"{flag.name} filter")
    if call["tag"] and not call["service"]:
        raise CommandError("Cannot provide tag filter without service filter.")
    return {flag.name: call[flag.name] or None for flag in FILTER_FLAGS}


def fire(client: Client, name: str, filters: dict[str, str | None], payload: bytes) -> str:
    """Send an event and return its id."""
    return str(client.put(key_path("/v1/event/fire", name), filters, body=payload).json()["ID"])
