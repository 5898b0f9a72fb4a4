"""What all providers need: checks of arguments, paging, and errors that name the remedy."""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from importlib.util import find_spec
from typing import Any

from registry.hooks import DiscoveryFailed

Arguments = Mapping[str, str]

#: Time limit for one request to a cloud's API.
TIMEOUT_S = 10
#: A short timeout is enough: the metadata service is on the machine itself, if it exists.
METADATA_TIMEOUT_S = 2
#: The maximum number of pages read, so that an endless listing cannot occupy a thread forever.
PAGES_MAX = 200


def validate_installed(extra: str, package: str, *modules: str) -> None:
    """Raise `DiscoveryFailed` with the way to install it if a module is missing."""
    try:
        if all(map(find_spec, modules)):
            return
    except ModuleNotFoundError:
        pass
    raise DiscoveryFailed(
        f"its library {package} is not installed; add it to a new build of the registry, as with "
        f"make archive WITH='./plugins/registry-cloud-join[{extra}]' "
        "(`registry docs install` also has the steps for pipx and pip)"
    )


def unknown_arguments(arguments: Arguments, known: Collection[str]) -> list[str]:
    """Return a warning for each argument that the provider does not read."""
    return [
        f"the argument {name!r} has no effect; available: {', '.join(known)}"
        for name in arguments
        if name not in known
    ]


@contextmanager
def fails_with(remedy: str) -> Iterator[None]:
    """Turn any error into `DiscoveryFailed`. The libraries have no common class of errors."""
    try:
        yield
    except DiscoveryFailed:
        raise
    except Exception as error:
        raise DiscoveryFailed(f"{remedy}: {type(error).__name__}: {error}") from None


def pages(read: Callable[[str], Any], next_of: Callable[[Any], str | None]) -> Iterator[Any]:
    """Yield all pages of a paginated list.

    `read` fetches the page for a token, starting with "". `next_of` extracts the next page's token.
    """
    token = ""
    for _ in range(PAGES_MAX):
        yield (page := read(token))
        if not (token := next_of(page) or ""):
            return
    raise DiscoveryFailed(f"the list has more than {PAGES_MAX} pages; select fewer machines")


class ApiRefused(Exception):
    """A response with an error status."""

    def __init__(self, status: int, body: str) -> None:
        super().__init__(f"status {status}: {' '.join(body.split())[:300]}")
        self.status = status


def metadata(url: str, headers: Mapping[str, str], method: str = "GET") -> str:
    """Return a value from the metadata service of this machine, or "". It never uses a proxy."""
    import httpx

    try:
        response = httpx.request(
            method, url, headers=headers, timeout=METADATA_TIMEOUT_S, trust_env=False
        )
    except httpx.HTTPError:
        return ""
    return response.text if response.is_success else ""
