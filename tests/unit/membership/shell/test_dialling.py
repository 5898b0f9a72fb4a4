"""The error texts for addresses that cannot be reached."""

import pytest

from registry.errors import RemoteProtocolError
from registry.membership.shell.streams import dial_error


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (ConnectionRefusedError(111, "Connection refused"), "connect: connection refused"),
        (TimeoutError(), "i/o timeout"),
        (OSError(113, "No route to host"), "No route to host"),
        (
            RemoteProtocolError("message type 72 in a stream"),  # the "H" of "HTTP/1.1"
            "the peer speaks another protocol, use the port serf_lan or serf_wan: "
            "message type 72 in a stream",
        ),
    ],
)
def test_a_dial_error_has_a_clear_text(error: Exception, expected: str) -> None:
    assert dial_error(error) == expected
