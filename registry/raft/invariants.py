"""A server stops when an invariant of Raft is violated, because it could lose writes (R-6).

If a peer or a disk can cause the violation, the code raises `InvariantViolated` with facts for the
operator. If only a bug in this server can, an `assert` states the invariant.
"""

from registry.errors import RegistryError


class InvariantViolated(RegistryError):
    """Something happened that Raft rules out, so the server must stop.

    The cause is a bug, a disk that lost data, or two servers with one identity. `facts` are logged
    for the diagnosis.
    """

    def __init__(self, what: str, /, **facts: object) -> None:
        self.what = what
        self.facts = facts
        dump = " ".join(f"{name}={value}" for name, value in facts.items())
        super().__init__(f"raft must stop: {what} ({dump})")
