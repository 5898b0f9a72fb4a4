"""Compares the answers of the frozen source with those of the target after the restore.

Writes are paused meanwhile, so the work of the target is bounded: it answers each list that is
short, and the details of a sample of each. It may have more rows: its servers, built-in policies.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from registry.cli.command import CommandError
from registry.cli.from_consul.clusters import read
from registry.cli.output import warn
from registry.client import Client, key_path

#: A longer list is compared only by its sample.
ROWS_MAX = 5000
SAMPLE_SIZE = 20

DIFFERENCES_SHOWN = 10

#: A token that expires this soon may be gone before the target is asked.
EXPIRY_MARGIN = timedelta(minutes=30)

#: An empty part of a path, `.` or `..`.
_REDIRECTED = re.compile(r"//|/\.\.?(/|$)")


class Question(NamedTuple):
    """Something to read. Its rows are known by `identity`, and must agree in `fields`."""

    noun: str
    path: str
    identity: tuple[str, ...] = ()
    fields: tuple[str, ...] = ()
    flag: str = ""
    #: What to ask about a sample of the rows. The identity of the row is added to its path.
    detail: Question | None = None


#: The rows of an answer, by their identity.
Rows = dict[str, dict[str, Any]]

_KEY_FIELDS = ("Value", "Flags", "Session", "LockIndex", "CreateIndex", "ModifyIndex")
_INSTANCE_FIELDS = ("ServiceAddress", "ServicePort", "ServiceTags", "ServiceMeta")
_KEY = Question("key", "/v1/kv", ("Key",), _KEY_FIELDS)
_INSTANCES = Question("instance", "/v1/catalog/service", ("Node", "ServiceID"), _INSTANCE_FIELDS)
_CHECKS = Question("check", "/v1/health/node", ("Node", "CheckID"), ("Status", "ServiceID"))
_SESSION = Question(
    "session", "/v1/session/info", ("ID",), ("Node", "Behavior", "TTL", "LockDelay")
)
_SECRET = Question("token", "/v1/acl/token", ("AccessorID",), ("SecretID",))
_QUERY = Question("query", "/v1/query", ("ID",), ("Name", "Session", "Token"))

_LISTS = (
    Question("key", "/v1/kv/", flag="keys", detail=_KEY),
    Question("service", "/v1/catalog/services", detail=_INSTANCES),
    Question("node", "/v1/catalog/nodes", ("Node",), ("ID", "Address", "Meta"), detail=_CHECKS),
    _CHECKS._replace(path="/v1/health/state/any"),
    _SESSION._replace(path="/v1/session/list", detail=_SESSION),
    _QUERY._replace(detail=_QUERY),
)
_ACL_LISTS = (
    Question(
        "token", "/v1/acl/tokens", ("AccessorID",), ("Local", "Policies", "Roles"), detail=_SECRET
    ),
    Question("policy", "/v1/acl/policies", ("ID",), ("Name", "Datacenters")),
    Question("role", "/v1/acl/roles", ("ID",), ("Name", "Policies")),
    Question("auth method", "/v1/acl/auth-methods", ("Name",), ("Type",)),
    Question(
        "binding rule", "/v1/acl/binding-rules", ("ID",), ("Selector", "BindType", "BindName")
    ),
)


def source_answers(source: Client, *, has_acls: bool) -> dict[Question, Rows]:
    """Return the questions for the target, each with the answer of the source."""
    answers = {}
    for question in _LISTS + (_ACL_LISTS if has_acls else ()):
        rows = ask(source, question, is_source=True)
        if len(rows) <= ROWS_MAX:
            answers[question] = rows
        for detail in details_of(question, rows):
            answers[detail] = ask(source, detail, is_source=True)
    return answers


def all_differences(answers: Mapping[Question, Rows], target: Client) -> list[str]:
    found = (
        line
        for question, old in answers.items()
        for line in differences(question.noun, old, ask(target, question))
    )
    return list(dict.fromkeys(found))


def report(differences: Sequence[str], *, is_ignored: bool) -> None:
    for line in differences[:DIFFERENCES_SHOWN]:
        warn(f"    {line}")
    if differences and not is_ignored:
        raise CommandError(
            f"The new servers answer differently in {len(differences)} places. "
            "-ignore-differences accepts that."
        )


def details_of(question: Question, names: Iterable[str]) -> Iterator[Question]:
    """Yield the questions about a sample, except for names that Consul cannot read in a path."""
    if (detail := question.detail) is not None:
        for name in sample(list(names), SAMPLE_SIZE):
            if name and name.isprintable() and not _REDIRECTED.search(f"/{name}"):
                yield detail._replace(path=key_path(detail.path, name))


def sample(names: Sequence[str], count_max: int) -> Sequence[str]:
    """Return at most this many names, at even distances."""
    return names[:: math.ceil(len(names) / count_max) or 1]


def ask(client: Client, question: Question, *, is_source: bool = False) -> Rows:
    flag = {question.flag: True} if question.flag else {}
    answer = read(client, question.path, stale=is_source, **flag) or ()
    if is_source and question.identity and isinstance(answer, list):
        answer = [row for row in answer if not expires_soon(row)]
    return rows_of(question, answer)


def expires_soon(row: Mapping[str, Any]) -> bool:
    text = row.get("ExpirationTime")
    return text is not None and datetime.fromisoformat(text) < datetime.now(UTC) + EXPIRY_MARGIN


def rows_of(question: Question, answer: Any) -> Rows:
    if not question.identity:
        # JSON shows the bytes of a name that are not UTF-8 as U+FFFD.
        return {name: {} for name in answer if "\ufffd" not in name}
    rows: Rows = {}
    for row in [answer] if isinstance(answer, dict) else answer:
        # The rules of a legacy token become a policy. Versions differ in how they write "nothing".
        fields = () if row.get("Legacy") else question.fields
        name = "/".join(row[field] for field in question.identity)
        rows[name] = {field: _unordered(row.get(field) or None) for field in fields}
    return rows


def _unordered(value: Any) -> Any:
    """Links have no order, and their names are derived."""
    if isinstance(value, list) and isinstance(value[0], dict):
        return {link["ID"] for link in value}
    return value


def differences(noun: str, old: Rows, new: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    """Yield a line for each row that is missing or differs. Values may be secret, and stay out."""
    for name, fields in old.items():
        if name not in new:
            yield f"{noun} {name} is missing"
        elif changed := [field for field, value in fields.items() if new[name].get(field) != value]:
            yield f"{noun} {name} differs in {', '.join(changed)}"
