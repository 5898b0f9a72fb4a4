"""What the agent demands of a file in any format, before it looks at the keys."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from registry.config.formats import Load, load_hcl
from registry.config.validation_report import file_and_line
from registry.errors import ConfigError, InvalidText
from registry.values.text.file_text import file_text
from registry.values.text.hazards import invisible_hint, validate_intact, validate_names
from registry.values.text.hcl import validate_clear

#: The limits of one file. 10,000 services with a check each need about a third of them.
BYTES_MAX: Final = 8 << 20
VALUES_MAX: Final = 500_000
DEPTH_MAX: Final = 64
KEYS_MAX: Final = 10_000  # in one object
#: Each error costs a search for a similar name, so the rest of such a file is not examined.
ERRORS_MAX: Final = 100

_TOO_LARGE: Final = "move it out of the configuration, or divide it"
_TOO_MANY: Final = f"the file has over {VALUES_MAX} values or lines; {_TOO_LARGE}"
#: The keys whose values are names too.
_NAMING: Final = frozenset(("name", "id", "service_id", "serviceid", "node_name", "tags"))


class Unclear(ConfigError):
    """A file can be read, but probably not as it was meant. It is refused unless it has run."""


def read_text(path: str | Path) -> str:
    """Return the text of a file. Raises `ConfigError` and `OSError`."""
    with open(path, "rb") as file:
        # Not one read: Python would allocate the whole limit for each small file.
        if len(data := file.read(1 << 16)) == 1 << 16:
            data += file.read(BYTES_MAX)
    return decoded(path, data)


def decoded(path: str | Path, data: bytes) -> str:
    """Return the text of a file's content. Raises `ConfigError`."""
    if len(data) > BYTES_MAX:
        raise ConfigError(f"the file has over {BYTES_MAX >> 20} MiB; {_TOO_LARGE}", file=str(path))
    try:
        return file_text(data)
    except InvalidText as error:
        raise _located(error, path) from None


def parse(path: Path, text: str, load: Load) -> Mapping[str, Any]:
    """Return the keys of a file. Raises `ConfigError`, also for a file beyond the limits."""
    if max(text.count("\n"), text.count(",")) > VALUES_MAX:
        raise ConfigError(_TOO_MANY, file=str(path))
    try:
        mapping = load(path, text)
    except ConfigError as error:
        try:
            validate_intact(text)  # that is the cause, and the syntax error only its effect
        except InvalidText as cause:
            raise _located(cause, path) from None
        hint = invisible_hint(text, file_and_line(error.file or "")[1])
        if hint and hint not in error.reason:
            raise ConfigError(error.reason + hint, file=error.file, field=error.field) from None
        raise
    count = 0
    for depth, container in _containers(mapping):
        if depth > DEPTH_MAX:
            raise ConfigError(f"the file is nested deeper than {DEPTH_MAX}", file=str(path))
        if isinstance(container, Mapping) and len(container) > KEYS_MAX:
            raise ConfigError(f"an object has over {KEYS_MAX} keys; {_TOO_LARGE}", file=str(path))
        if (count := count + len(container)) > VALUES_MAX:
            raise ConfigError(_TOO_MANY, file=str(path))
    return mapping


def validate_meaning(path: Path, text: str, load: Load, mapping: Mapping[str, Any]) -> None:
    """Raise `Unclear` if `mapping`, the result of `parse`, may not be what the text means."""
    try:
        validate_intact(text)
        if load is load_hcl:
            validate_clear(text)
        validate_names(text, _names(mapping))
    except InvalidText as error:
        raise _located(error, path, Unclear) from None


def parse_new(path: Path, text: str, load: Load) -> Mapping[str, Any]:
    """Like `parse`, but also refuses a text whose meaning is unclear."""
    mapping = parse(path, text, load)
    validate_meaning(path, text, load, mapping)
    return mapping


def _located(
    error: InvalidText, path: str | Path, kind: type[ConfigError] = ConfigError
) -> ConfigError:
    return kind(error.reason, file=f"{path}:{error.line}")


def _containers(mapping: Mapping[str, Any]) -> Iterator[tuple[int, Any]]:
    """Yield each mapping and list with its depth, and once more for each alias of it."""
    waiting: list[tuple[int, Any]] = [(1, mapping)]
    while waiting:
        yield (found := waiting.pop())
        depth, container = found
        items = container if isinstance(container, (list, tuple)) else container.values()
        waiting += [(depth + 1, it) for it in items if isinstance(it, (dict, list, tuple))]


def _names(mapping: Mapping[str, Any]) -> Iterator[str]:
    for _, container in _containers(mapping):
        for key, value in container.items() if isinstance(container, Mapping) else ():
            values = value if isinstance(value, list) else [value]
            names = [key, *values] if str(key).lower() in _NAMING else [key]
            yield from (each for each in names if isinstance(each, str))
