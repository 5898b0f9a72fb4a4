"""Asks the servers for the changes that may have caused failures (`registry.state.hints`)."""

from __future__ import annotations

from collections.abc import Sequence

from registry.http import subjects
from registry.http.api import ApiRequest
from registry.http.reads import ask
from registry.state.hints import FAILURES_MAX, FindHints
from registry.values.causes import Failure, Hint


async def read_hints(request: ApiRequest, failures: Sequence[Failure]) -> dict[Failure, Hint]:
    """The hints for the first failures, except those at keys that `block_endpoints` covers."""
    if not (asked := tuple(each for each in failures[:FAILURES_MAX] if each.time_ms)):
        return {}
    hints = (await ask(request, FindHints(failures=asked), at_once=True)).value
    paths = request.subjects
    return {
        failure: hint
        for failure, hint in zip(asked, hints, strict=True)
        if hint
        and not (paths and hint.key and not paths.allows(subjects.of_key(hint.key.encode())))
    }
