"""`X-Registry-Error` tells programs what an error is."""

import pytest

from registry.errors import NoLeader, RegistryError, Rejected, UnknownMethod
from registry.http.responses.errors import to_response


@pytest.mark.parametrize(
    ("error", "codes"),
    [
        (UnknownMethod("x"), ["unknown-method"]),
        (NoLeader(), []),
        (Rejected("invalid key 'unknown RPC method'"), []),
    ],
)
def test_the_header_follows_from_the_class(error: RegistryError, codes: list[str]) -> None:
    assert [v for name, v in to_response(error).headers if name == "X-Registry-Error"] == codes
