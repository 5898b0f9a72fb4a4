"""Compares the answers of the frozen source with those of the target after the restore.

Writes are paused meanwhile. So all lists are compared, but only a sample of the values of keys and
of the instances of services. The target may have more: its own servers and built-in policies.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from registry.cli.from_consul.clusters import read
from registry.client import Client, key_path

KEYS_SAMPLED, SERVICES_SAMPLED = 50, 20

#: An empty part of a path, `.` or `..`.
_REDIRECTED = re.compile(r"//|/\.\.?(/|$)")


class Question(NamedTuple):
    """A list to read. Its rows are known by `identity`, and must agree in `fields`."""

    noun: str
    path: str
    identity: tuple[str, ...] = ()
    fields: tuple[str, ...] = ()
    flag: str = ""


#: The rows of an answer, by their identity.
Rows = dict[str, dict[str, Any]]

KEYS = Question("key", "/v1/kv/", flag="keys")
SERVICES = Question("service", "/v1/catalog/services")
_LISTS = (
    KEYS,
    SERVICES,
    Question(
        "session", "/v1/session/list", ("ID",), ("Name", "Node", "Behavior", "TTL", "LockDelay")
    ),
    Question("node", "/v1/catalog/nodes", ("Node",), ("ID", "Address", "TaggedAddresses", "Meta")),
    Question("check", "/v1/health/state/any", ("Node", "CheckID"), ("Status", "ServiceID")),
    Question("query", "/v1/query", ("ID",), ("Name", "Session", "Token")),
)
_ACL_LISTS = (
    Question(
        "token", "/v1/acl/tokens", ("AccessorID",), ("Local", "AuthMethod", "Policies", "Roles")
    ),
    Question("policy", "/v1/acl/policies", ("ID",), ("Name", "Datacenters")),
    Question("role", "/v1/acl/roles", ("ID",), ("Name", "Policies")),
    Question("auth method", "/v1/acl/auth-methods", ("Name",), ("Type",)),
    Question(
        "binding rule", "/v1/acl/binding-rules", ("ID",), ("Selector", "BindType", "BindName")
    ),
)
_KEY_FIELDS = ("Value", "Flags", "Session", "LockIndex", "CreateIndex", "ModifyIndex")
_INSTANCE_FIELDS = ("ServiceAddress", "ServicePort", "ServiceTags", "ServiceMeta")


def source_answers(source: Client, *, has_acls: bool) -> dict[Question, Rows]:
    answers = {each: ask(source, each, stale=True) for each in _LISTS + _ACL_LISTS * has_acls}
    details = [
        Question("key", key_path("/v1/kv", key), ("Key",), _KEY_FIELDS)
        for key in _sample_paths(answers[KEYS], KEYS_SAMPLED)
    ] + [
        Question(
            "instance",
            key_path("/v1/catalog/service", name),
            ("Node", "ServiceID"),
            _INSTANCE_FIELDS,
        )
        for name in _sample_paths(answers[SERVICES], SERVICES_SAMPLED)
    ]
    return answers | {each: ask(source, each, stale=True) for each in details}


def _sample_paths(names: Iterable[str], count_max: int) -> Sequence[str]:
    """Return some of the names, without those that Consul cannot read in a path."""
    some = sample(list(names), count_max)
    return [name for name in some if name.isprintable() and not _REDIRECTED.search(f"/{name}")]


def sample(names: Sequence[str], count_max: int) -> Sequence[str]:
    """Return at most this many names, at even distances."""
    return names[:: math.ceil(len(names) / count_max) or 1]


def ask(client: Client, question: Question, *, stale: bool = False) -> Rows:
    flag = {question.flag: True} if question.flag else {}
    return rows_of(question, read(client, question.path, stale=stale, **flag) or ())


def rows_of(question: Question, answer: Any) -> Rows:
    if not question.identity:
        # JSON shows the bytes of a name that are not UTF-8 as U+FFFD.
        return {name: {} for name in answer if "\ufffd" not in name}
    rows: Rows = {}
    for row in answer:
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
        elif changed := [field for field, value in fields.items() if new[name][field] != value]:
            yield f"{noun} {name} differs in {', '.join(changed)}"
