"""`watch`: prints a key, a service or other data once, or runs a program on each change.

If the program fails, the command ends. With `-stream`, it follows `/v1/stream` instead.
`watches` lists the watches that an agent runs.
"""

import random
import re
import signal
import time
from contextlib import suppress
from typing import Any

from registry.api_objects.agent import WatchObject
from registry.cli.command import (
    FORMAT,
    QUERY_FAILED,
    CommandError,
    Invocation,
    UsageError,
    command,
    fails_as,
)
from registry.cli.denials import explain_error
from registry.cli.output import print_json, say_now, table, warn
from registry.cli.processes import ended_by_signals, exit_text
from registry.cli.responses import decode
from registry.client import AgentUnreachable, ApiError, Response, Settings, token_of
from registry.enums import WatchKind
from registry.errors import RegistryError
from registry.programs.program import (
    Program,
    inherited_descriptors,
    inherited_environment,
    user_shell,
)
from registry.programs.start_errors import NOT_STARTED_STATUSES, indirect_start_error, start_error
from registry.runtime.backoff import retry_pause_s
from registry.values.text.goflags import BOOLEANS, Flag, switch
from registry.values.watch_types import (
    RESOURCES,
    WATCH_TYPES,
    SeenEvents,
    encode,
    endpoint,
    for_handler,
    needs_nodes,
    reencode,
    watch_error,
)

#: Watch types with these prefixes work only in an agent's configuration, not in this command.
_AGENTS_OWN = ("connect_", "agent_")
_TYPES = [kind for kind in WATCH_TYPES if not kind.startswith(_AGENTS_OWN)]

#: The flags that select what is watched.
_FIELDS = (
    *("key", "prefix", "service", "state", "name", "app", "profile"),
    *("passingonly", "tag", "filter", "stale"),
)


@command(
    "watch [options] [child...]",
    Flag("type", f"What to watch: {', '.join(_TYPES)}.", default=""),
    Flag("key", "Key, for type key.", default=""),
    Flag("prefix", "Prefix, for type keyprefix.", default=""),
    Flag("service", "Service, for types service and checks.", default=""),
    Flag("tag", "Tag, for types service and instances; repeatable.", repeat=True),
    Flag(
        "passingonly", "true: only passing instances, for types service and instances.", default=""
    ),
    Flag("state", "State, for type checks; default any.", default=""),
    Flag("name", "Event name, for type event.", default=""),
    Flag("app", "Application, for type appconfig.", default=""),
    Flag(
        "profile", "Profile, or several with commas, for type appconfig; repeatable.", repeat=True
    ),
    Flag(
        "filter",
        "Filter expression, for types services, nodes, service, instances and checks.",
        default="",
    ),
    switch("stream", "Follow the topics that -topic names."),
    Flag(
        "topic",
        "services, service:NAME, nodes, node:NAME, checks, sessions, key:NAME, "
        "prefix:NAME or names:PREFIX; repeatable.",
        repeat=True,
    ),
    switch("shell", "Run the program through a shell; default true.", default=True),
    takes_program=True,
    is_consuls=True,
)
def watch(call: Invocation) -> None:
    """Prints a view of the registry once, or runs a program now and on each change, with
    the view as JSON on its standard input and the index in CONSUL_INDEX and REGISTRY_INDEX.
    For type event, the first run gets an empty list, and later runs get the new events.

    $ registry watch -type=key -key=app/port
    $ registry watch -type=service -service=web ./reload-proxy
    $ registry watch -type=appconfig -app=web -profile=prod ./write-settings

    With -stream it follows any number of topics on one connection and prints a line of
    JSON for each change, starting with the whole current state. A line without Key starts a
    topic again, and a null Value means that the item was deleted. A program gets the lines
    on its standard input, all changes of the same moment together.

    $ registry watch -stream -topic=services -topic=prefix:app/
    """
    if call["stream"] or call["topic"]:
        _stream(call)
    else:
        _watch_view(call)


@command("watches [options]", FORMAT, http="client", is_read=True)
def watches(call: Invocation) -> None:
    """Lists the watches in the agent's configuration, each with the last run of its handler
    and the result. The agent's log has the details of a failure.
    """
    call.validate_argument_count(0)
    with fails_as("Error listing watches"):
        found = decode(call.client.get("/v1/agent/watches").json(), list[WatchObject])
    if call.wants_json:
        print_json(found)
    elif found:
        print(table([["Watch", "Handler", "Runs", "Last run", "Result"], *map(_row, found)]))
    else:
        print("No watches found.")


def _row(entry: WatchObject) -> list[str]:
    result = entry["Result"]
    if entry["Error"] and result != "running":
        result += f": {entry['Error']}"
    if entry["ReadError"]:
        result += f", but cannot read: {entry['ReadError']}"
    last_run = re.sub(r"\.\d+", "", entry["LastRun"] or "never")
    return [entry["Watch"], entry["Handler"], str(entry["Runs"]), last_run, result]


def _watch_view(call: Invocation) -> None:
    kind = call["type"]
    if not kind:
        raise UsageError("Watch type must be specified")
    given = {name: call[name] for name in _FIELDS if call[name]}
    if "passingonly" in given:
        if (value := given["passingonly"]) not in BOOLEANS:
            reason = f'use true or false, not "{value}"'
            raise CommandError(f"Failed to parse passingonly flag: {reason}")
        given["passingonly"] = BOOLEANS[value]
    if kind.startswith(_AGENTS_OWN):
        raise CommandError(f"Type {kind} is not supported in the CLI tool")
    if error := watch_error(kind, given):
        raise CommandError(error)
    path, parameters = endpoint(kind, given)
    _validate_connection(call)
    with suppress(KeyboardInterrupt):
        if call.arguments:
            with ended_by_signals():
                _run_on_change(call, kind, path, parameters)
        else:
            with fails_as(QUERY_FAILED):
                answer = _ask(call, path, parameters, 0)
            if problem := _problem(answer, kind):
                raise CommandError(f"{QUERY_FAILED}: {problem}")
            if warning := answer.headers.get("x-registry-warning"):
                warn(warning)
            if answer.incomplete:
                _warn_of_permissions(call)
            if kind == "appconfig":
                print(reencode(answer.body, indent=4))
            else:
                print(encode(_data(kind, answer), indent=4))


def _validate_connection(call: Invocation) -> None:
    """Fail at once for an unreachable agent or an unknown token. A token needs no `agent:read`.

    Without a token, a denial fails as in Consul, or the handler would get empty lists.
    """
    has_token = token_of(Settings(token=call["token"], token_file=call["token-file"]))
    with fails_as(QUERY_FAILED):
        # Every known token may read the list, so the agent logs no denial.
        call.client.get("/v1/agent/services" if has_token else "/v1/agent/self")


def _stream(call: Invocation) -> None:
    """Print each change of some topics, or pass the changes to a program."""
    if foreign := [name for name in ("type", *_FIELDS) if call[name]]:
        raise UsageError(f"Invalid parameters with -stream: {foreign[0]}")
    if not (call["stream"] and call["topic"]):
        raise UsageError("-stream needs at least one -topic, and -topic needs -stream")
    _validate_connection(call)
    with suppress(KeyboardInterrupt), fails_as(QUERY_FAILED), ended_by_signals():
        _follow_changes(call)


def _follow_changes(call: Invocation) -> None:
    warned = ""

    def failed(error: RegistryError, pause_s: float) -> None:
        nonlocal warned
        if warned != str(error):
            warned = str(error)
            warn(f"Watch errored, retrying: {error}")

    pending: list[str] = []
    for event in call.client.events(call["topic"], on_failure=failed):
        warned = ""
        if event.kind == "problem":
            warn(f"Watch waits: {event.data['Text']}")
        elif event.kind != "ready":
            line = encode(event.data)
            if call.arguments:
                pending.append(line)
            else:
                say_now(line)
        elif pending:
            _run_child(call, "\n".join(pending), event.data["Index"])
            pending = []


def _ask(call: Invocation, path: str, parameters: dict[str, Any], index: int) -> Response:
    try:
        return call.client.get(path, {**parameters, "index": index or None}, accept=(200, 404, 422))
    except ApiError as error:
        if error.filter_error:
            raise CommandError(f"Invalid -filter: {error.filter_error}") from error
        raise


def _problem(answer: Response, kind: WatchKind) -> str:
    """Return why there is no data until the next release, or "". A missing key is data: null."""
    is_missing = answer.status == 404 and kind == "appconfig"
    return (answer.text or "not found") if is_missing or answer.status == 422 else ""


def _warn_of_permissions(call: Invocation) -> None:
    nodes = " and node:read" if needs_nodes(call["type"], call["filter"]) else ""
    warn(f"The watch needs a token with {RESOURCES[call['type']]}:read{nodes} on all its data.")


def _data(kind: WatchKind, answer: Response) -> Any:
    return for_handler(kind, answer.json() if answer.status == 200 else None)


def _run_on_change(
    call: Invocation, kind: WatchKind, path: str, parameters: dict[str, Any]
) -> None:
    index = 0
    failures = 0
    last = None
    warned = ""
    seen_events = SeenEvents()
    was_incomplete = False
    while True:
        try:
            answer = _ask(call, path, parameters, index)
        except RegistryError as error:
            if last is None and isinstance(error, AgentUnreachable):
                raise CommandError(f"{QUERY_FAILED}: {error}") from error
            if warned != str(error):
                warned = str(error)
                warn(f"Watch errored, retrying: {error}")
                explain_error(error)
            failures += 1
            is_outage = not isinstance(error, ApiError) or error.is_transient
            time.sleep(retry_pause_s(failures, random.Random(), is_outage=is_outage))
            index = 0  # the agent may have restarted with other indexes
            continue
        failures = 0
        problem = _problem(answer, kind)
        warning = (
            f"Watch waits: {problem}" if problem else answer.headers.get("x-registry-warning", "")
        )
        if warning not in ("", warned):
            warn(warning)
        warned = warning
        if answer.incomplete and not was_incomplete:
            _warn_of_permissions(call)
        was_incomplete = bool(answer.incomplete)
        data = _data(kind, answer)
        if kind == "event":
            new = seen_events.take_new(data)
            # Skip old events: an earlier run may have handled them.
            data = [] if last is None else new
        # If the index went back, the whole state was replaced: start from the beginning.
        went_back = answer.index < index and kind != "event"
        index = 0 if went_back else max(1, answer.index)  # with index 0, a read does not block
        if problem:
            continue
        text = reencode(answer.body) if kind == "appconfig" else encode(data)
        changed = bool(data) or last is None if kind == "event" else text != last
        if changed:
            _run_child(call, text, answer.index)
        last = text


def _run_child(call: Invocation, text: str, index: int) -> None:
    words = call.arguments
    if call["shell"]:
        words = [user_shell(), "-c", " ".join(words)]
    environment = inherited_environment()
    environment |= {"CONSUL_INDEX": str(index), "REGISTRY_INDEX": str(index)}
    try:
        with Program(
            words,
            environment=environment,
            stdin=f"{text}\n".encode(),
            inherited=inherited_descriptors(),
            stop_signal=signal.SIGTERM,
            shares_terminal=True,
            keeps_background=True,
        ) as program:
            status = program.wait()
    except OSError as error:
        raise CommandError(f"Error starting handler: {start_error(words, error)}") from error
    if status in NOT_STARTED_STATUSES and (cause := indirect_start_error(words)):
        raise CommandError(f"Error executing handler: {exit_text(status)} ({cause})")
    if status:
        raise CommandError(f"Error executing handler: {exit_text(status)}")
