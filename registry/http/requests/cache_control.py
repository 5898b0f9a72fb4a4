"""The headers of `?cached`, and the cached reads that have no view.

`registry.http.cache.responder` answers cached reads that have a view.
"""

import math
import re
from collections.abc import Awaitable, Callable

from registry.agent.result_cache import AgeLimits
from registry.http.api import ApiRequest
from registry.http.requests.params import CACHE_CONTROL, INVALID_CACHE_CONTROL

Headers = list[tuple[str, str]]


def cache_headers(age_s: float | None) -> Headers:
    """Return the `X-Cache` and `Age` headers for a cache hit, or for a miss if `age_s` is None."""
    if age_s is None:
        return [("X-Cache", "MISS")]
    return [("X-Cache", "HIT"), ("Age", str(int(age_s)))]


def parse_cache_control(header: str) -> AgeLimits:
    """Parse a `Cache-Control` header. Raise `HttpError` 400 if a number in it is invalid."""
    max_age_s = math.inf
    must_revalidate = False
    if_error_s = 0
    for directive in header.lower().split(","):
        name, _, value = directive.strip().partition("=")
        if name == "must-revalidate":
            must_revalidate = True
        elif name == "max-age":
            max_age_s = seconds if (seconds := _seconds(value)) >= 0 else math.inf
        elif name == "stale-if-error":
            if_error_s = _seconds(value)
    return AgeLimits(0 if must_revalidate else max_age_s, if_error_s)


def _seconds(text: str) -> int:
    if not re.fullmatch(r"[+-]?[0-9]{1,18}", text):
        raise INVALID_CACHE_CONTROL.error()
    return int(text)


async def fetch_or_cached[T](
    request: ApiRequest, key: object, fetch: Callable[[], Awaitable[T]]
) -> tuple[T, Headers]:
    """Return the result of `fetch` and the cache headers. `?cached` may reuse an older result.

    Use it for public data that does not come from a query. The cache key is the `repr` of `key`.
    """
    agent = request.agent
    if not request.is_cached:
        return await fetch(), []
    if not request.caller.is_home:
        return await fetch(), cache_headers(None)
    limits = parse_cache_control(CACHE_CONTROL.of(request))
    value, age_s = await agent.servers.results.get(key, fetch, limits, is_reserved=True)
    return value, cache_headers(age_s)
