"""`timeline`: prints the entries of `/v1/timeline`, and follows it."""

import json
import random
import re
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from msgspec.structs import replace

from registry.api_objects.base import AuthorObject
from registry.api_objects.releases import ApplicationObject
from registry.api_objects.timeline import TimelineEntryObject, TimelineObject
from registry.characters import fold
from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.on_call import screen
from registry.cli.on_call.reader import TIMEOUT_S, Reader, stale_s, stale_text
from registry.cli.output import warn
from registry.cli.processes import ended_by_signals
from registry.cli.responses import Decoded, decode
from registry.client import AgentUnreachable, ApiError, Client, Response
from registry.runtime.backoff import retry_pause_s
from registry.values.text.goflags import Flag, switch, unsigned

PATH = "/v1/timeline"

#: The most timeline entries that one request fetches.
PAGE_MAX = 500

#: A request of `-follow` blocks for this long, so a lost leader is noticed only after this time.
WAIT_S = 15

_NEW_CHECK = "added (critical until its first result)"
_AT_ONCE = timedelta(seconds=10)

_FILTERS = ("service", "node", "prefix", "kind")

_STYLES = {
    **dict.fromkeys(("critical", "failed", "aborted"), screen.RED),
    **dict.fromkeys(("warning", "deleted", "deregistered", "held", "paused"), screen.YELLOW),
    **dict.fromkeys(("passing", "promoted"), screen.GREEN),
}

#: Action of a timeline entry -> the words after "release 7". Other actions print as "was ACTION".
_OF_RELEASES = {
    "running": "began its rollout",
    "step": "is rolling out",
    "applied": "was served",
    "promoted": "was rolled out",
    "held": "waits",
    "waiting": "waits for approval",
    "untried": "was served without canaries",
    "failed": "failed and was rolled back",
    "unconfirmed": "was not confirmed and was rolled back",
    "aborted": "was rolled back",
}


_Entry = Decoded[TimelineEntryObject]


@command(
    "timeline [options]",
    Flag(
        "since",
        'A duration such as 10m or 2d, or a time such as 17:20 or "2025-01-31 17:20"; default 1h.',
        default="1h",
    ),
    Flag("until", "Like -since, for the end.", default=""),
    Flag(
        "service",
        "Only entries about this service, its nodes and its releases.",
        default="",
        metavar="name",
    ),
    Flag("node", "Only entries about this node.", default="", metavar="name"),
    Flag("prefix", "Only entries about keys with this prefix.", default=""),
    Flag("kind", "Only these kinds, such as check,key,leader.", default="", metavar="list"),
    Flag("limit", "Show at most this many, the newest; default 200.", unsigned, 200),
    switch("follow", "Then print new entries until interrupted. JSON has one entry per line."),
    FORMAT,
    is_read=True,
)
def timeline(call: Invocation) -> None:
    """Lists changes of health, services, keys, locks, members and access control, oldest first,
    with their authors. Times are local. Without a leader, it shows stale data and says so.

    $ registry timeline -since=10m -follow
    $ registry timeline -service=payments -kind=check
    """
    call.validate_argument_count(0)
    if call["follow"] and call["until"]:
        raise CommandError("-follow has no end: leave out -until")
    if not call["limit"]:
        raise CommandError("-limit must be at least 1")
    filters = {name: call[name] or None for name in _FILTERS}
    period = {name: for_api(call[name], datetime.now(UTC)) or None for name in ("since", "until")}
    with fails_as("Error reading the timeline"):
        reader = Reader(call)
        if call["service"] and not call["prefix"]:
            filters["prefix"] = _prefix_of_releases(reader, call["service"])
        # If the period has no entries, -follow continues after the newest entry overall. It cannot
        # use -since for that, because a start such as "1h" moves with the clock.
        newest = _read_newest(reader, filters, 1)[0] if call["follow"] else []
        entries, has_more = _read_newest(reader, filters | period, call["limit"])
    if has_more:
        reader.notes.append(f"Only the newest {len(entries)} entries are shown: raise -limit.")
    if call.wants_json and not call["follow"]:
        reader.print_json({"Entries": [each.json for each in entries], "More": has_more})
        return
    if call.wants_json:
        for each in entries:
            print(json.dumps(each.json))
    else:
        for entry in fold_new_checks([each.value for each in entries]):
            _print_entry(entry)
    reader.warn_of_limits()
    if not call["follow"]:
        if not entries:
            until = call["until"] and f" and until {call['until']}"
            warn(f"No entry matches since {call['since']}{until}.")
        return
    after = next((each.value.id for each in reversed(entries or newest)), None)
    with suppress(KeyboardInterrupt), ended_by_signals(), fails_as("Error following the timeline"):
        for each in _follow(call.client, filters, after, is_stale=reader.stale_s is not None):
            if call.wants_json:
                print(json.dumps(each.json))
            else:
                _print_entry(each.value)
            sys.stdout.flush()


def _prefix_of_releases(reader: Reader, service: str) -> str | None:
    """Return a prefix for the other applications whose manifests list the service, if any."""
    found = reader.optional("/v1/release/applications", {"service": service}) or []
    names = (each.name for each in decode(found, list[ApplicationObject]))
    if not (others := [name for name in names if fold(name) != fold(service)]):
        return None
    prefix = f"config/{others[0]}/" if len(others) == 1 else "config/"
    # A prefix may need the right to list keys, which a token for the service can lack.
    return prefix if reader.optional(PATH, {"prefix": prefix, "limit": 1}) else None


def for_api(text: str, now: datetime) -> str:
    """Convert "2d" to "48h", and a local time such as "17:20" to UTC. Other text is unchanged."""
    if days := re.fullmatch(r"([0-9]{1,4})d(.*)", text):
        return f"{int(days[1]) * 24}h{days[2]}"
    with suppress(ValueError, OverflowError, OSError):
        if re.fullmatch(r"[0-9]{1,2}(:[0-9]{2}){1,2}", text):
            today = now.astimezone().date()
            of_day = re.sub(r"^(?=.:)", "0", text)
            found = datetime.fromisoformat(f"{today} {of_day}")
            if found.astimezone() > now:  # shortly after midnight, 23:50 was yesterday
                found -= timedelta(days=1)
        else:
            found = datetime.fromisoformat(text)
        return found.astimezone(UTC).isoformat()
    return text


def _decode_page(answer: Response) -> tuple[list[_Entry], bool]:
    """Return the entries of a response, and whether there are more."""
    page = Decoded(answer.json(), TimelineObject)
    return [Decoded(each, TimelineEntryObject) for each in page.json["Entries"]], page.value.more


def _read_newest(reader: Reader, filters: dict[str, Any], limit: int) -> tuple[list[_Entry], bool]:
    """Return up to `limit` entries, oldest first, and whether there are older ones."""
    entries: list[_Entry] = []
    while True:
        before = entries[0].value.id if entries else None
        paging = {"before": before, "limit": min(PAGE_MAX, limit - len(entries))}
        try:
            page, has_more = _decode_page(reader.get(PATH, filters | paging))
        except ApiError as error:
            if error.status == 404:
                raise CommandError("This agent has no timeline: see plugins.disable") from error
            if error.status == 400:
                raise CommandError(screen.plain(error.text)) from error
            raise
        entries[:0] = page
        if not has_more or not page or len(entries) >= limit:
            return entries, has_more


def _follow(
    client: Client, filters: dict[str, Any], after: str | None, *, is_stale: bool
) -> Iterator[_Entry]:
    """Yield the entries after a cursor, without end. Retries after transient errors."""
    index = failures = 0
    while True:
        paging = {"after": after, "limit": PAGE_MAX, "index": index or None, "wait": f"{WAIT_S}s"}
        try:
            answer = client.get(
                PATH, filters | paging | {"stale": True}, timeout=WAIT_S + TIMEOUT_S
            )
        except (AgentUnreachable, ApiError) as error:
            if isinstance(error, ApiError) and not error.is_transient:
                raise
            if not failures:
                warn(f"Warning! Retrying until the timeline can be read: {error}")
            time.sleep(retry_pause_s(failures, random.Random()))
            index = 0
            failures = failures + 1
            continue
        age_s = stale_s(answer)
        if age_s is not None and (failures or not is_stale):
            warn(f"Warning! {stale_text(age_s)}")
        elif age_s is None and (failures or is_stale):
            warn("The timeline is current again.")
        page, has_more = _decode_page(answer)
        failures = 0
        is_stale = age_s is not None
        for entry in page:
            after = entry.value.id
            yield entry
        index = 0 if has_more or answer.index < index else answer.index


def fold_new_checks(entries: list[TimelineEntryObject]) -> list[TimelineEntryObject]:
    """Merge a new check's "critical" and "passing" entries if they are only seconds apart."""
    folded = dict(enumerate(entries))
    new = dict[object, int]()
    for at, entry in enumerate(entries):
        check = entry.node, entry.check_id
        first = new.pop(check, None)
        if _action(entry) == _NEW_CHECK:
            new[check] = at
        elif first is not None and entry.action == "passing":
            added, passed = (datetime.fromisoformat(entries[it].time) for it in (first, at))
            if passed - added <= _AT_ONCE:
                del folded[first]
                seconds = int((passed - added).total_seconds())
                action = f"added, and passing {seconds}s later" if seconds else "added and passing"
                folded[at] = replace(entry, action=action, previous="")
    return list(folded.values())


def _print_entry(entry: TimelineEntryObject) -> None:
    when = screen.clock(datetime.fromisoformat(entry.time))
    start = f"{when}  {entry.kind:<11}  "
    screen.say(start + describe(entry), _STYLES.get(_action(entry), ""), len(start))


def _action(entry: TimelineEntryObject) -> str:
    action = entry.action
    is_new = action == "critical" and not (entry.previous or entry.output)
    return _NEW_CHECK if is_new else action


def describe(entry: TimelineEntryObject) -> str:
    """Describe a timeline entry and its author in one line. Unknown kinds of entries work too."""
    if entry.kind == "release":
        return _describe_release(entry)
    if entry.kind == "commit":
        return f"{entry.name} was {entry.action}: {' '.join(entry.reason.split())}"
    text = " ".join(filter(None, (_subject(entry), _action(entry))))
    if previous := entry.previous:
        text += f" (was {previous})"
    if entry.count > 1:
        first = screen.clock(datetime.fromisoformat(entry.first_time or entry.time))
        text += f", {entry.count} changes since {first}"
    # Leave out the author if there is a check output, which explains the change better.
    if not entry.output and (author := author_text(entry.author)):
        text += f", by {author}"
    if reason := entry.reason:
        text += f', reason "{screen.excerpt(reason)}"'
    if output := entry.output:
        text += f": {screen.excerpt(output)}"
    return text


def _describe_release(entry: TimelineEntryObject) -> str:
    app = entry.key.removeprefix("config/").rstrip("/")
    action = entry.action
    text = f"{entry.name}{app and f' of {app}'} {_OF_RELEASES.get(action, f'was {action}')}"
    if author := author_text(entry.author):
        text += f", by {author}"
    return f"{text}: {' '.join(entry.reason.split())}" if entry.reason else text


def _subject(entry: TimelineEntryObject) -> str:
    service = entry.service
    instance = entry.service_id
    if service and instance and instance != service:
        service = f"{service} ({instance})"
    key = entry.key + ("*" if entry.prefix else "")
    owner = " on ".join(filter(None, (key or service or instance, entry.node)))
    name = entry.name
    if check_id := entry.check_id:
        name = screen.check_title(name, check_id)
    return f'{owner} "{name}"' if owner and name else owner or name


def author_text(author: AuthorObject | None) -> str:
    if author is None:
        return ""
    accessor = author.accessor_id[:8]  # `acl token read` accepts a prefix
    token = f'"{author.description}"' if author.description else ""
    address = " via ".join(filter(None, (author.address, author.node)))
    parts = [token, accessor and f"token {accessor}", address]
    first, *others = [each for each in parts if each] or [""]
    return f"{first} ({', '.join(others)})" if others else first
