"""Validates the definition of a query.

Validation runs before the proposal and not in `apply`, because servers of different versions may
accept different patterns.
"""

from registry.errors import TooLarge
from registry.features.queries.access import HIDDEN_TOKEN
from registry.features.queries.definitions import PREFIX_TEMPLATE, PreparedQuery
from registry.features.queries.templates import render_template
from registry.state.regexp import PatternError
from registry.values.catalog import metadata_error
from registry.values.text.durations import parse_duration

NEEDS_SESSION = "Must be bound to a session"


def query_error(query: PreparedQuery) -> str | None:
    """The error in a definition, or None. Raises `TooLarge` for a template above a limit."""
    if error := _service_error(query) or _dns_error(query.dns_ttl):
        return f"Invalid prepared query: {error}"
    if error := _template_error(query):
        return f"failed compiling template: {error}"
    return None


def _service_error(query: PreparedQuery) -> str | None:
    if not query.name and not query.template.type and not query.session:
        return NEEDS_SESSION
    if query.token == HIDDEN_TOKEN:
        return (
            f"Bad Token '{HIDDEN_TOKEN}', "
            "it looks like a query definition with a redacted token was submitted"
        )
    if not query.service.service:
        return "Must provide a Service name to query"
    nearest = query.service.failover.nearest_n
    if nearest < 0:
        return f"Bad NearestN '{nearest}', must be >= 0"
    return metadata_error(query.service.node_meta or {}, allow_reserved=True)


def _dns_error(ttl: str) -> str | None:
    if not ttl:
        return None
    try:
        ttl_ns = parse_duration(ttl)
    except ValueError as error:
        return f"Bad DNS TTL '{ttl}': {error}"
    return f"DNS TTL '{ttl_ns}', must be >=0" if ttl_ns < 0 else None


def _template_error(query: PreparedQuery) -> str | None:
    template = query.template
    if not template.type:
        return None
    if template.type != PREFIX_TEMPLATE:
        return f"Bad Template.Type '{template.type}'"
    try:
        render_template(query, query.name)
    except TooLarge:
        raise
    except PatternError as error:
        return f"Bad Regexp: error parsing regexp: {error}"
    except ValueError as error:
        return str(error)
    return None
