"""The reference of the size limits, from `registry.values.sizes.limits` and its `#:` comments."""

import inspect
from collections.abc import Iterator

from registry.app.reference.markdown import comment_above, table
from registry.values.sizes import limits


def page() -> str:
    return table(("size of", "at most", "remarks"), _rows())


def _rows() -> Iterator[tuple[str, str, str]]:
    lines = inspect.getsource(limits).splitlines()
    for number, line in enumerate(lines, 1):
        limit = getattr(limits, line.partition(":")[0], None)
        if isinstance(limit, limits.Limit):
            yield limit.subject, f"{limit.maximum:,} {limit.unit}", comment_above(lines, number)
