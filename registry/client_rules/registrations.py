"""How a sidecar or the Python client recognizes the services that such programs have registered.

The notes of the service's check are a prefix and a random id. The newest of these programs takes
over a service id from the others. None of them changes a service that somebody else has registered.
"""

from typing import Final, NamedTuple

_NOTES_PREFIX: Final = "Registration "


def registration_notes(random_id: str) -> str:
    """Return the notes that tell a registration from others with the same service id."""
    return _NOTES_PREFIX + random_id


def is_self_registered(notes: str) -> bool:
    """Whether a sidecar or the Python client has registered the check that has these notes."""
    return notes.startswith(_NOTES_PREFIX)


class FoundCheck(NamedTuple):
    """The check `service:ID` of a registered service."""

    name: str
    notes: str


def is_foreign(check: FoundCheck | None, own_check_name: str, *, is_as_registered: bool) -> bool:
    """Whether somebody else has registered the service that has this check, or no such check.

    `is_as_registered` means that this process has registered the service, and that its name,
    address and port are unchanged. An operator who removes its check, or registers the check again
    with another TTL, erases the notes but does not take over the service.
    """
    if check and is_self_registered(check.notes):
        return False
    return not is_as_registered or (check is not None and check.name != own_check_name)
