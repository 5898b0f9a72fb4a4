"""How a sidecar or the Python client recognizes the services that such programs have registered.

The notes of the service's check are a prefix and a random id. The newest of these programs takes
over a service id from the others. None of them changes a service that somebody else has registered.
"""

from typing import Final

_NOTES_PREFIX: Final = "Registration "


def registration_notes(random_id: str) -> str:
    """Return the notes that tell a registration from others with the same service id."""
    return _NOTES_PREFIX + random_id


def is_self_registered(notes: str) -> bool:
    """Whether a sidecar or the Python client has registered the check that has these notes."""
    return notes.startswith(_NOTES_PREFIX)
