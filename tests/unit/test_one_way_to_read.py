"""Features and endpoints read through the core's ways in, and have no cache rules of their own."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import registry

PACKAGE = Path(registry.__file__).parent

#: What no feature and no endpoint has, and what to do instead.
FORBIDDEN = {
    r"\.age_s\b|AGE_S_MIN|may_answer": "give the read `max_stale_ms`, or declare `Kept`",
    r"(?<!registry\.)agent\.(views|results|read)\b|\.responder\b": (
        "call `ask` or `respond` of registry.http.reads, or registry.agent.reading"
    ),
    r"SingleFlight\(": "use `GroupWait` or `Renderings`",
}


@pytest.mark.parametrize("pattern", FORBIDDEN)
def test_no_private_way_to_read(pattern: str) -> None:
    paths = [*PACKAGE.glob("features/**/*.py"), *PACKAGE.glob("http/endpoints/*.py")]
    assert len(paths) > 100
    found = [path for path in paths if re.search(pattern, path.read_text())]
    assert not found, FORBIDDEN[pattern]
