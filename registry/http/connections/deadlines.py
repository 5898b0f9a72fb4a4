"""The time limits that keep a client from holding up the server. `protocol` applies them.

Deadlines are plain fields of a connection. `registry.http.server` compares them with the clock once
a second, because a timer per request would cost more than reading a key.
"""

import msgspec


class Deadlines(msgspec.Struct):
    """Time limits for clients, in seconds. A connection is closed when it exceeds one."""

    head_s: float = 10.0  # from the first byte of a request to the end of its headers
    body_s: float = 30.0  # how long an upload may pause, or lag behind the minimum rate
    body_bytes_per_s: float = 1024.0  # the minimum average rate of an upload
    response_s: float = 60.0  # how long a client may read nothing of a pending response
    sweep_s: float = 1.0  # how often connections are checked
    idle_s: float = 120.0  # between requests; longer than the idle timeout of clients' pools

    def of_next_part(self, begun_s: float, received_bytes: int, now_s: float) -> float:
        """Return the deadline for the next part of a request body.

        Each byte extends the deadline only a little, so single bytes cannot hold a connection for
        hours.
        """
        return min(begun_s + received_bytes / self.body_bytes_per_s, now_s) + self.body_s
