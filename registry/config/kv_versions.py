"""Rules for the section `kv_versions`."""

from collections.abc import Container, Iterator
from typing import Final

from msgspec.structs import asdict

from registry.config.error_collector import InvalidKey
from registry.config.values import AgentConfig
from registry.values.kv_versions import PREFIXES_MAX
from registry.values.text.durations import SECOND

#: The range of `versions_max`. At least 2, so that a deleted key keeps its last value. The upper
#: limit exists because each write decodes the key's list of versions.
_VERSIONS: Final = range(2, 1001)
_BYTES: Final = range(1 << 10, (64 << 30) + 1)
_PREFIX_BYTES_MAX: Final = 256


def kv_versions_errors(config: AgentConfig) -> Iterator[tuple[str, str]]:
    """Yield the key and the text of each error."""
    given = config.kv_versions
    versions = given.versions_max
    age_ns = given.age_max_ns
    size = given.bytes_max
    are_short = all(len(each.encode()) <= _PREFIX_BYTES_MAX for each in given.prefixes)
    has_slash = any(each.startswith("/") for each in given.prefixes)
    for name, is_valid, allowed in (
        ("prefixes", len(given.prefixes) <= PREFIXES_MAX, f"at most {PREFIXES_MAX} prefixes"),
        ("prefixes", are_short, f"at most {_PREFIX_BYTES_MAX} bytes each"),
        ("prefixes", not has_slash, 'without a leading slash, such as "config/"'),
        (
            "versions_max",
            not versions or versions in _VERSIONS,
            f"{_VERSIONS[0]} to {_VERSIONS[-1]}",
        ),
        ("age_max", not age_ns or age_ns >= SECOND, "at least a second"),
        ("bytes_max", not size or size in _BYTES, "1 KiB to 64 GiB, in bytes"),
    ):
        if not is_valid:
            yield f"kv_versions.{name}", f"kv_versions.{name} must be {allowed}"


def validate_written(config: AgentConfig, written: Container[str]) -> None:
    """Raise `InvalidKey` for a `written` key that is empty or 0, and so would count as omitted.

    Its author may believe that no history is kept.
    """
    for field, value in asdict(config.kv_versions).items():
        if (name := field.removesuffix("_ns")) in written and not value:
            key = f"kv_versions.{name}"
            raise InvalidKey(
                key,
                f"{key} cannot be empty or 0: leave it out for the default. "
                'To keep no history, set a prefix that no key has: prefixes = ["no-history/"]',
            )
