"""Rules for the section `audit`. `registry.config.rules` applies them if the log is enabled."""

import os
from collections.abc import Iterator, Sequence

from registry.config.values import AUDIT_STAGES, Audit, AuditFilter, AuditSink

_METHODS = ("GET", "HEAD", "OPTIONS", "PUT", "POST", "DELETE")


def audit_errors(audit: Audit) -> Iterator[tuple[str, str]]:
    """Yield the key and the text of each error."""
    if not audit.sink:
        yield "audit.enabled", "audit.enabled needs an audit.sink with a path"
    for name, sink in audit.sink.items():
        yield from (("audit.sink", f"audit.sink[{name}].{text}") for text in _sink_errors(sink))
    if len({os.path.abspath(sink.path) for sink in audit.sink.values()}) < len(audit.sink):
        yield "audit.sink", "audit.sink: two sinks have the same path"
    for name, each in audit.filter.items():
        for text in _filter_errors(each):
            yield "audit.filter", f"audit.filter[{name}].{text}"


def _sink_errors(sink: AuditSink) -> Iterator[str]:
    yield from _choices("type", [sink.type], "file")
    yield from _choices("format", [sink.format], "json")
    yield from _choices("delivery_guarantee", [sink.delivery_guarantee], "best-effort", "enforced")
    yield from _choices("mode", [sink.mode.zfill(4)], "0600", "0640")
    if not os.path.basename(sink.path) or not sink.path.isprintable():
        yield "path must name a file"
    if sink.rotate_duration_ns < 0:
        yield "rotate_duration cannot be negative"


def _filter_errors(rule: AuditFilter) -> Iterator[str]:
    yield from _choices("type", [rule.type], "HTTPEvent")
    yield from _choices("stages", rule.stages, "*", *AUDIT_STAGES)
    yield from _choices("operations", rule.operations, "*", *_METHODS)
    if not rule.endpoints or not all(each.startswith(("/", "*")) for each in rule.endpoints):
        yield 'endpoints must list paths, such as "/v1/health/*" or "*"'


def _choices(key: str, given: Sequence[str], *allowed: str) -> Iterator[str]:
    for value in given:
        if value not in allowed:
            yield f"{key} cannot be {value!r}; use {' or '.join(allowed)}"
