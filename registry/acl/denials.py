"""Says what a denied token lacks, in the words of today's Consul, which clients look for."""

from registry.errors import PermissionDenied
from registry.values.acl import ANONYMOUS_ACCESSOR
from registry.values.sizes.limits import shortened
from registry.values.text.quote import quote

_DENIED = str(PermissionDenied())


def explained(error: Exception) -> str:
    """Return the text of an error. To a bare "Permission denied", add the token and what it lacks.

    The text may have a name that only this token may read. So it is for the caller and the log,
    and not for reports that other tokens can read.
    """
    if not (isinstance(error, PermissionDenied) and error.access and str(error) == _DENIED):
        return str(error)
    lacks = f"lacks permission '{error.resource}:{error.access}'"
    if error.name:
        lacks += f" on {quote(shortened(error.name))}"
    if error.accessor == ANONYMOUS_ACCESSOR:
        return (
            f"{_DENIED}: anonymous token {lacks}. "
            "The anonymous token is used implicitly when a request does not specify a token."
        )
    return f"{_DENIED}: token with AccessorID '{error.accessor}' {lacks}"
