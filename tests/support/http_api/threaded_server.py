"""An HTTP server for the services that tests imitate."""

from contextlib import suppress
from http.server import ThreadingHTTPServer
from ssl import SSLError
from typing import Any


class ThreadedServer(ThreadingHTTPServer):
    """Lets a client go away in the middle of a request, as an agent does when its test ends.

    The standard server prints that error. Its thread may find the test's captured output closed by
    then, which fails the next test.
    """

    def finish_request(self, request: Any, client_address: Any) -> None:
        with suppress(ConnectionError, SSLError):
            super().finish_request(request, client_address)
