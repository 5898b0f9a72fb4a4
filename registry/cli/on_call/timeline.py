"""`timeline`: prints the entries of `/v1/timeline`, and follows it."""

from __future__ import annotations

import json
import random
import re
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.on_call import screen
from registry.cli.on_call.reading import TIMEOUT_S, Reader, stale_s, stale_text
from registry.cli.output import warn
from registry.cli.processes import ended_by_signals
from registry.client import AgentUnreachable, ApiError, Client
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
    "promoted": "was rolled out",
    "held": "is held",
    "waiting": "waits for approval",
    "untried": "was served untried",
    "failed": "failed and was taken back",
    "unconfirmed": "was not confirmed and was taken back",
    "aborted": "was rolled back",
}


@command(
    "timeline [options]",
    Flag(
        "since",
        'A duration such as 10m or 2d, or a time such as 17:20 or "2025-01-31 17:20"; default 1h.',
        default="1h",
    ),
    Flag("until", "Like -since, for the end.", default=""),
    Flag("service", "Only entries about this service and its nodes.", default="", metavar="name"),
    Flag("node", "Only entries about this node.", default="", metavar="name"),
    Flag("prefix", "Only entries about keys with this prefix.", default=""),
    Flag("kind", "Only these kinds, such as check,key,leader.", default="", metavar="list"),
    Flag("limit", "Show at most this many, the newest; default 200.", unsigned, 200),
    switch("follow", "Then print new entries until interrupted. JSON has one entry per line."),
    FORMAT,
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
        # If the period has no entries, -follow continues after the newest entry overall. It cannot
        # use -since for that, because a start such as "1h" moves with the clock.
        newest = _read_newest(reader, filters, 1)[0] if call["follow"] else []
        entries, has_more = _read_newest(reader, filters | period, call["limit"])
    if has_more:
        reader.notes.append(f"Only the newest {len(entries)} entries are shown: raise -limit.")
    if call.wants_json and not call["follow"]:
        reader.print_json({"Entries": entries, "More": has_more})
        return
    show = _print_json_line if call.wants_json else _print_entry
    for entry in entries if call.wants_json else fold_new_checks(entries):
        show(entry)
    reader.warn_of_limits()
    if not call["follow"]:
        if not entries:
            until = call["until"] and f" and until {call['until']}"
            warn(f"No entry matches since {call['since']}{until}.")
        return
    after = next((each["ID"] for each in reversed(entries or newest)), None)
    with suppress(KeyboardInterrupt), ended_by_signals(), fails_as("Error following the timeline"):
        for entry in _follow(call.client, filters, after, is_stale=reader.stale_s is not None):
            show(entry)
            sys.stdout.flush()


def for_api(text: str, now: datetime) -> str:
    """Convert "2d" to "48h", and a local time such as "17:20" to UTC. Other text is unchanged."""
    if days := re.fullmatch(r"([0-9]{1,4})d(.*)", text):
        return f"{int(days[1]) * 24}h{days[2]}"
    with suppress(ValueError, OverflowError, OSError):
        if re.fullmatch(r"[0-9]{1,2}(:[0-9]{2}){1,2}", text):
            today, of_day = now.astimezone().date(), re.sub(r"^(?=.:)", "0", text)
            found = datetime.fromisoformat(f"{today} {of_day}")
            if found.astimezone() > now:  # shortly after midnight, 23:50 was yesterday
                found -= timedelta(days=1)
        else:
            found = datetime.fromisoformat(text)
        return found.astimezone(UTC).isoformat()
    return text


def _read_newest(reader: Reader, filters: dict[str, Any], limit: int) -> tuple[list[Any], bool]:
    """Return up to `limit` entries, oldest first, and whether there are older ones."""
    entries: list[Any] = []
    while True:
        before = entries[0]["ID"] if entries else None
        paging = {"before": before, "limit": min(PAGE_MAX, limit - len(entries))}
        try:
            page = reader.get(PATH, filters | paging).json()
        except ApiError as error:
            if error.status == 404:
                raise CommandError("This agent has no timeline: see plugins.disable") from error
            if error.status == 400:
                raise CommandError(screen.plain(error.text)) from error
            raise
        entries[:0] = page["Entries"]
        if not page["More"] or not page["Entries"] or len(entries) >= limit:
            return entries, page["More"]


def _follow(
    client: Client, filters: dict[str, Any], after: str | None, *, is_stale: bool
) -> Iterator[Any]:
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
            index, failures = 0, failures + 1
            continue
        age_s = stale_s(answer)
        if age_s is not None and (failures or not is_stale):
            warn(f"Warning! {stale_text(age_s)}")
        elif age_s is None and (failures or is_stale):
            warn("The timeline is current again.")
        page, failures, is_stale = answer.json(), 0, age_s is not None
        for entry in page["Entries"]:
            after = entry["ID"]
            yield entry
        index = 0 if page["More"] or answer.index < index else answer.index


def fold_new_checks(entries: list[Any]) -> list[Any]:
    """Merge a new check's "critical" and "passing" entries if they are only seconds apart."""
    folded, new = dict(enumerate(entries)), dict[object, int]()
    for at, entry in enumerate(entries):
        check = entry.get("Node"), entry.get("CheckID")
        first = new.pop(check, None)
        if _action(entry) == _NEW_CHECK:
            new[check] = at
        elif first is not None and entry["Action"] == "passing":
            added, passed = (datetime.fromisoformat(entries[it]["Time"]) for it in (first, at))
            if passed - added <= _AT_ONCE:
                del folded[first]
                folded[at] = entry | {"Action": "added and passing", "Previous": ""}
    return list(folded.values())


def _print_json_line(entry: Any) -> None:
    print(json.dumps(entry))


def _print_entry(entry: Any) -> None:
    when = screen.clock(datetime.fromisoformat(entry["Time"]))
    start = f"{when}  {entry['Kind']:<11}  "
    screen.say(start + describe(entry), _STYLES.get(_action(entry), ""), len(start))


def _action(entry: Any) -> str:
    action: str = entry.get("Action", "")
    is_new = action == "critical" and not (entry.get("Previous") or entry.get("Output"))
    return _NEW_CHECK if is_new else action


def describe(entry: Any) -> str:
    """Describe a timeline entry and its author in one line. Unknown kinds of entries work too."""
    if entry.get("Kind") == "release":
        return _describe_release(entry)
    text = " ".join(filter(None, (_subject(entry), _action(entry))))
    if previous := entry.get("Previous"):
        text += f" (was {previous})"
    if entry.get("Count", 1) > 1:
        first = screen.clock(datetime.fromisoformat(entry.get("FirstTime", entry["Time"])))
        text += f", {entry['Count']} changes since {first}"
    # Leave out the author if there is a check output, which explains the change better.
    if "Output" not in entry and (author := author_text(entry.get("Author", {}))):
        text += f", by {author}"
    if reason := entry.get("Reason"):
        text += f', reason "{screen.excerpt(reason)}"'
    if output := entry.get("Output"):
        text += f": {screen.excerpt(output)}"
    return text


def _describe_release(entry: Any) -> str:
    app, action = entry.get("Key", "").removeprefix("config/").rstrip("/"), entry["Action"]
    text = f"{entry['Name']}{app and f' of {app}'} {_OF_RELEASES.get(action, f'was {action}')}"
    if author := author_text(entry.get("Author", {})):
        text += f", by {author}"
    return f"{text}: {' '.join(entry['Reason'].split())}" if entry.get("Reason") else text


def _subject(entry: Any) -> str:
    service, instance = entry.get("Service"), entry.get("ServiceID")
    if service and instance and instance != service:
        service = f"{service} ({instance})"
    key = entry.get("Key", "") + ("*" if entry.get("Prefix") else "")
    owner = " on ".join(filter(None, (key or service or instance, entry.get("Node"))))
    name = entry.get("Name", "")
    if check_id := entry.get("CheckID"):
        name = screen.check_title(name, check_id)
    return f'{owner} "{name}"' if owner and name else owner or name


def author_text(author: Any) -> str:
    accessor = author.get("AccessorID", "")[:8]  # `acl token read` accepts a prefix
    token = f'"{author["Description"]}"' if author.get("Description") else ""
    address = " via ".join(filter(None, (author.get("Address"), author.get("Node"))))
    parts = [token, accessor and f"token {accessor}", address]
    first, *others = [each for each in parts if each] or [""]
    return f"{first} ({', '.join(others)})" if others else first
