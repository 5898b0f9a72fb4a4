"""Sends valid and invalid requests, generated from the OpenAPI document, to an agent on this host.

    python fuzz.py PORT REQUESTS SEED

Every response must have a status, media type and schema that the document declares. Consul's
servers answer 500 to many client errors, and the recorded API keeps that; the document lists these
error texts. Any other response with a status of 500 or more is a failure.
"""

import math
import re
import sys
from collections import Counter
from collections.abc import Mapping
from itertools import count, product
from typing import Any

import requests
import schemathesis
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st
from hypothesis.errors import Unsatisfiable
from schemathesis import GenerationMode
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_headers_conformance,
    response_schema_conformance,
    status_code_conformance,
)

#: Operations that are skipped, with the reason.
LEFT_OUT = {
    "PUT /v1/agent/leave": "ends the agent",
    "GET /v1/agent/monitor": "has no end",
    "GET /v1/agent/metrics/stream": "has no end",
    "GET /v1/stream": "has no end",
}

#: Only addresses of this host: a random one could belong to somebody else.
ADDRESSES = (
    "127.0.0.1:1",
    "127.0.0.1",
    "localhost:1",
    "::1",
    "[::1]:x",
    "",
    ":",
    "127.0.0.1:99999",
)

#: Names of existing objects, so that some requests find one.
KNOWN = ("web", "web-1", "test-node", "any", "passing", "serfHealth", "global", "ttl", "a/b")

CHECKS: list[Any] = [
    status_code_conformance,
    content_type_conformance,
    response_headers_conformance,
    response_schema_conformance,
]

#: Fields of a check that make the agent connect to an address, and safe values for them.
CALLS: Mapping[str, str] = {
    "http": "http://127.0.0.1:1/",
    "tcp": "127.0.0.1:1",
    "grpc": "127.0.0.1:1",
}


def with_local_addresses(value: Any) -> Any:
    """Replace the addresses of checks, so that the agent connects only to this host."""
    if isinstance(value, list):
        return [with_local_addresses(item) for item in value]
    if isinstance(value, dict):
        return {
            name: CALLS.get(name.lower(), with_local_addresses(item))
            for name, item in value.items()
        }
    return value


def operations(address: str) -> list[Any]:
    schema = schemathesis.openapi.from_url(f"{address}/v1/openapi.json")
    found: list[Any] = [result.ok() for result in schema.get_all_operations()]
    left_out = [operation for operation in found if operation.label in LEFT_OUT]
    assert len(left_out) == len(LEFT_OUT)
    return [operation for operation in found if operation.label not in LEFT_OUT]


def share(operation: Any) -> float:
    """Return the operation's share of the requests: smaller if it only returns errors."""
    refuses = all(status >= "400" for status in operation.responses.status_codes if status != "301")
    return 0.25 if refuses else 1.0


def is_declared(operation: Any, response: Any) -> bool:
    """Return whether a response with status 500 or more has a text declared for its status."""
    declared = operation.responses.get(str(response.status_code))
    if declared is None or not response.content:
        return False
    media = response.headers.get("Content-Type", "").partition(";")[0]
    schema = declared.definition["content"].get(media, {}).get("schema", {})
    return re.search(schema.get("pattern", ""), response.text) is not None


def errors_of(case: Any, response: Any) -> str:
    """Return the errors in a response, "" if none."""
    if response.status_code >= 500 and not is_declared(case.operation, response):
        return f"{response.status_code} {response.text[:500]!r} is not declared"
    # An empty body cannot be validated; a path with unprintable characters returns one.
    checks = CHECKS if response.content else CHECKS[:1]
    try:
        case.validate_response(response, checks=checks)
    except AssertionError as failed:
        return str(failed)
    except schemathesis.errors.FailureGroup as failed:
        return "\n".join(str(each) for each in failed.exceptions)
    return ""


schemathesis.serializer.alias("application/x-gzip", "application/octet-stream")


class Run:
    """Sends requests to one operation after the other, and collects the failures."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.session = requests.Session()
        self.statuses: Counter[int] = Counter()
        self.failures: dict[str, str] = {}

    def fuzz(self, operation: Any, mode: GenerationMode, number: int, rng: int) -> None:
        @seed(rng)
        @settings(
            max_examples=number,
            deadline=None,
            database=None,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        @given(
            case=operation.as_strategy(generation_mode=mode),
            known=st.none() | st.sampled_from(KNOWN),
            address=st.sampled_from(ADDRESSES),
        )
        def once(case: Any, known: str | None, address: str) -> None:
            self.send(self.adapted(case, known, address))

        try:
            once()
        except Unsatisfiable:
            """An operation without parameters has no invalid request."""

    def adapted(self, case: Any, known: str | None, address: str) -> Any:
        """Return the request with known names, and without external addresses."""
        if known and case.path_parameters:
            case.path_parameters = dict.fromkeys(case.path_parameters, known)
        if "address" in (case.path_parameters or {}):
            case.path_parameters["address"] = address
        case.body = with_local_addresses(case.body)
        return case

    def send(self, case: Any) -> None:
        response = case.call(self.address, session=self.session, allow_redirects=False, timeout=30)
        self.statuses[response.status_code] += 1
        if flaw := errors_of(case, response):
            sent = f"{response.request.method} {response.request.url}"
            body = response.request.body
            self.failures.setdefault(case.operation.label, f"{sent}\n{body!r:.1000}\n{flaw}")


def main(port: int, request_count: int, first_seed: int) -> str | None:
    """Return the failures, or None."""
    run = Run(f"http://127.0.0.1:{port}")
    targets = operations(run.address)
    modes = (GenerationMode.POSITIVE, GenerationMode.NEGATIVE)
    per_share = request_count / (sum(map(share, targets)) * len(modes))
    # Operations with few parameters allow only few different requests; repeat the others.
    for rng in count(first_seed):
        for operation, mode in product(targets, modes):
            run.fuzz(operation, mode, math.ceil(share(operation) * per_share), rng)
        if run.statuses.total() >= request_count:
            break
    print(f"{run.statuses.total()} requests, by status: {sorted(run.statuses.items())}")
    return "\n\n".join(run.failures.values()) or None


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
