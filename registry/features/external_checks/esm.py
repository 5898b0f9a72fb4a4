"""Coexists with consul-esm: finds the checks it runs, and restores fields that it drops."""

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from registry.redaction import redact_urls
from registry.state.catalog.credentials import ESM_SERVICE
from registry.state.catalog.records import (
    checks_of_instance,
    instances_of,
    node_level_checks,
    service_topic,
)
from registry.state.kv import get_entry
from registry.state.topics import ALL, kv_topic, kv_tree_topic
from registry.storage.store import Reader
from registry.values.catalog import PASSING, Check, CheckSpec, Service, fold

#: The leader of consul-esm lists the nodes of each of its instances here, by instance id.
_PREFIX = b"consul-esm/agents/"
#: The fields of a definition that every version of Consul's Go client writes back. The client drops
#: fields that it does not know.
_COMMON_FIELDS = (
    *("http", "header", "method", "tls_skip_verify", "tcp"),
    *("interval_ns", "timeout_ns", "deregister_critical_service_after_ns"),
)


class _NodeList(msgspec.Struct, rename="pascal"):
    nodes: list[str] | None = None
    probes: list[str] | None = None


class Assignments:
    """The nodes that healthy instances of consul-esm check.

    It must be read again when a change of the state touches one of `topics`.
    """

    def __init__(self, reader: Reader) -> None:
        self.nodes: set[str] = set()
        self.topics = {ALL, service_topic(ESM_SERVICE)}
        self.topics |= {kv_tree_topic(_PREFIX[:end]) for end in range(len(_PREFIX) + 1)}
        for each in instances_of(reader, ESM_SERVICE):
            if all(check.status == PASSING for check in checks_of(reader, each)):
                self._add(reader, _PREFIX + each.id.encode())

    def _add(self, reader: Reader, key: bytes) -> None:
        self.topics |= {kv_topic(key), kv_tree_topic(key)}
        if entry := get_entry(reader, key):
            with suppress(msgspec.DecodeError, ValueError, RecursionError):
                found = msgspec.json.decode(entry.value, type=_NodeList)
                self.nodes.update(map(fold, (found.nodes or []) + (found.probes or [])))


def checks_of(reader: Reader, instance: Service) -> list[Check]:
    return [*node_level_checks(reader, instance.node), *checks_of_instance(reader, instance)]


def can_run(spec: CheckSpec) -> bool:
    return bool(spec.http or spec.tcp) and not _has_expectation(spec)


def _has_expectation(spec: CheckSpec) -> bool:
    return bool(spec.expect_status or spec.expect_text)


def completed(given: Check, stored: Check) -> Check:
    """Restore the fields that a client dropped when it read a check and wrote it back."""
    if given.modify_index != stored.modify_index:
        return given
    for name in CheckSpec.__struct_fields__:
        new = getattr(given.definition, name)
        old = getattr(stored.definition, name)
        if new != old and (new or (old and name in _COMMON_FIELDS)):
            return given
    if _has_expectation(stored.definition) and not _has_expectation(given.definition):
        # The client ran the check without knowing the expected response, so ignore its result.
        given = replace(given, status=stored.status, output=stored.output)
    return replace(given, definition=stored.definition, output=redact_urls(given.output))
