"""Decodes the JSON of a response into its type from `registry.api_objects`.

Fields that only a newer agent knows are ignored. To show them with -format=json, print the JSON
itself, and not the decoded value.
"""

from __future__ import annotations

from typing import TypeVar

from registry.errors import RemoteProtocolError

T = TypeVar("T")


def decode(data: object, kind: type[T]) -> T:
    """Convert parsed JSON to `kind`. Raises `RemoteProtocolError` if it has another shape."""
    import msgspec  # imported here: some commands start without it

    try:
        return msgspec.convert(data, kind)
    except msgspec.ValidationError as error:
        raise _unexpected(str(error)) from error


def _unexpected(reason: str) -> RemoteProtocolError:
    return RemoteProtocolError(
        f"the answer has an unexpected shape ({reason}); "
        "check the address, and use the command of the agent's version"
    )
