"""`kv history`, `rollback` and `purge`: the earlier values of keys."""

from datetime import UTC, datetime
from typing import Any

from registry.api_objects.kv_versions import (
    KeyHistoryObject,
    KeyRollbackObject,
    KeyVersionObject,
    PurgeObject,
)
from registry.cli.command import FORMAT, CommandError, Invocation, command, fails_as
from registry.cli.commands.kv import EXACT, REASON
from registry.cli.on_call.timeline import author_text, for_api
from registry.cli.output import print_json, say_bytes, table, warn
from registry.cli.responses import decode
from registry.client import ApiError, Response, key_path
from registry.values.sizes.limits import printable
from registry.values.text.goflags import Flag, switch, unsigned

#: The most versions that one request fetches.
PAGE_MAX = 500
#: `kv history` truncates values to this length.
SHOWN_CHARACTERS = 40

_RECURSE = switch("recurse", "Every key with the prefix. A name that ends in / implies it.")
_POINT = 'an index, a duration such as 10m or 2d, or a time such as "17:20"'


def _request(
    call: Invocation, method: str, path: str, parameters: dict[str, Any], failure: str
) -> Response:
    with fails_as(failure):
        try:
            return call.client.request(method, path, parameters)
        except ApiError as error:
            text = error.text.strip()
            if error.status not in (400, 404, 409):
                raise
            text = text.replace("`partial`", "-partial")
            raise CommandError(f"{failure}: {text}") from error


def _keys(call: Invocation, path: str, *others: str) -> tuple[str, bool]:
    """Return the URL path for the key argument, and whether the key is a prefix.

    `others` names the further required arguments.
    """
    names = ("KEY_OR_PREFIX", *others)
    call.validate_argument_count(len(names))
    if len(call.arguments) < len(names):
        raise CommandError(f"Error! Missing {names[len(call.arguments)]} argument")
    given = call.arguments[0]
    key = given if call["exact"] else given.removeprefix("/")
    if not key and not call["recurse"]:
        raise CommandError("Error! The key is empty. Add -recurse if you mean all keys")
    return key_path(path, key), call["recurse"] or (key.endswith("/") and not call["exact"])


def _point(text: str) -> str | None:
    return text if text.isdigit() else for_api(text, datetime.now(UTC)) or None


@command(
    "kv history [options] KEY_OR_PREFIX",
    _RECURSE,
    EXACT,
    Flag("since", f"Only versions since this point: {_POINT}.", default=""),
    Flag("until", "Only versions up to this point; same format as -since.", default=""),
    Flag("at", "Print only the value that the key had at this point.", default=""),
    Flag("limit", "Show at most this many of the newest versions; default 50.", unsigned, 50),
    FORMAT,
    flags_anywhere=True,
    is_read=True,
)
def history(call: Invocation) -> None:
    """Lists the versions of a key or a prefix, newest first, with their authors and reasons.

    $ registry kv history config/web/port
    $ registry kv history -since=2h config/web/
    $ registry kv history -at=2h config/web/port
    """
    path, recurse = _keys(call, "/v1/history")
    failure = "Error reading the history"
    if call["at"]:
        asked = {"at": _point(call["at"]), "recurse": recurse}
        # Only this request fails for a value that is erased or hidden, so send it in both formats.
        value = _request(call, "GET", path, asked | {"raw": True}, failure).body
        if call.wants_json:
            return print_json(_request(call, "GET", path, asked, failure).json())
        return say_bytes(value)
    if not call["limit"]:
        raise CommandError("-limit must be at least 1")
    asked = {"recurse": recurse, "from": _point(call["since"]), "to": _point(call["until"])}
    versions: list[KeyVersionObject] = []
    as_json: list[object] = []
    while True:
        limit = min(PAGE_MAX, call["limit"] - len(versions))
        answer = _request(call, "GET", path, asked | {"limit": limit}, failure).json()
        page = decode(answer, KeyHistoryObject)
        versions += page.versions
        as_json += answer["Versions"]
        if page.next is None or len(versions) >= call["limit"]:
            break
        asked |= {"to": str(page.next), "start": page.next_key}
    if not page.kept:
        remedy = "to keep them, add the prefix to the servers' setting kv_versions.prefixes"
        if not versions:
            raise CommandError(f"Error! No versions are kept of {call.arguments[0]}; {remedy}")
        warn(f"Warning! No versions are kept of some keys with this prefix; {remedy}")
    if call.wants_json:
        print_json(as_json)
    elif versions:
        print(_versions_table(versions, with_keys=recurse))
    else:
        warn("No version matches.")
    if page.next is not None:
        warn(f"Only the newest {len(versions)} versions are shown: raise -limit.")
    return None


def _versions_table(versions: list[KeyVersionObject], *, with_keys: bool) -> str:
    rows = [["Index", "Time", "Key", "Value", "Author", "Reason"]]
    for each in versions:
        time = each.time and datetime.fromisoformat(each.time).astimezone()
        when = f"{time:%Y-%m-%d %H:%M:%S}" if time else "unknown"
        author = author_text(each.author) or "-"
        rows.append([str(each.index), when, each.key, _short(each), author, each.reason])
    cells = [
        [printable(cell) for at, cell in enumerate(row) if with_keys or at != 2] for row in rows
    ]
    return table(cells)


def _short(version: KeyVersionObject) -> str:
    if version.deleted:
        return "(deleted)"
    if version.erased:
        return "(erased)"
    if version.hidden:
        return "(hidden)"
    text = (version.value or b"").decode("utf-8", "replace")
    return f'"{text}"' if len(text) <= SHOWN_CHARACTERS else f'"{text[: SHOWN_CHARACTERS - 1]}…"'


@command(
    "kv rollback [options] KEY_OR_PREFIX POINT",
    _RECURSE,
    EXACT,
    REASON,
    switch("dry-run", "Only show what would change."),
    switch("partial", "Leave the keys that cannot be restored as they are."),
    FORMAT,
    flags_anywhere=True,
    shown_by="kv history",
)
def rollback(call: Invocation) -> None:
    """Restores the values that a key or a prefix had at a point, and deletes the keys that did not
    exist then. The keys of locks and semaphores stay. POINT is an index, a duration such as 10m, or
    a time.

    $ registry kv rollback -reason="the pool is too small" config/web/ 10m
    """
    path, recurse = _keys(call, "/v1/history-rollback", "POINT")
    asked = {name: call[name] or None for name in ("reason", "dry-run", "partial")}
    asked |= {"recurse": recurse, "to": _point(call.arguments[1])}
    answer = _request(call, "PUT", path, asked, "Error rolling back").json()
    outcome = decode(answer, KeyRollbackObject)
    if not (outcome.operations or outcome.left):
        _validate_selection(call, "rolled back", "POINT")
    if call.wants_json:
        print_json(answer)
        return
    for step in outcome.operations:
        source = "" if step.index is None else f" to its version of index {step.index}"
        print(f"{step.verb} {printable(step.key)}{source}")
    for each in outcome.left:
        warn(f"Warning! Left {each.key} as it is: {each.reason}")
    changed = len(outcome.operations)
    left = len(outcome.left)
    start = "Success! Rolled back" if outcome.done else "Would roll back"
    end = f", and left {_count(left, 'key')}" if left else ""
    print(f"{start} {_count(changed, 'key')}{end}" if changed or left else "Nothing differs")


def _validate_selection(call: Invocation, undone: str, *others: str) -> None:
    """Raise `CommandError` if the argument selects no key that has versions."""
    path, recurse = _keys(call, "/v1/history", *others)
    answer = _request(call, "GET", path, {"recurse": recurse, "limit": 1}, f"Nothing was {undone}")
    page = decode(answer.json(), KeyHistoryObject)
    if page.versions:
        return
    name = call.arguments[0]
    remedy = "" if recurse else f"; for the keys of a directory, write {name}/"
    if not page.kept:
        remedy = "; the servers keep versions only for the prefixes in kv_versions.prefixes"
    raise CommandError(f"Error! Nothing was {undone}: there are no versions of {name}{remedy}")


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


@command(
    "kv purge [options] KEY_OR_PREFIX",
    _RECURSE,
    EXACT,
    REASON,
    flags_anywhere=True,
    shown_by="kv history",
)
def purge(call: Invocation) -> None:
    """Erases the earlier values of a key or a prefix for good, for example a leaked password. The
    current values stay, and so do the times, authors and reasons of the versions.
    """
    path, recurse = _keys(call, "/v1/history")
    asked = {"recurse": recurse, "reason": call["reason"] or None}
    answer = _request(call, "DELETE", path, asked, "Error purging").json()
    if not (erased := decode(answer, PurgeObject).versions):
        _validate_selection(call, "erased")
    print(f"Success! Erased the values of {_count(erased, 'version')}")
