"""Types of fields that allow only some values. `registry.state.bounds` enforces them."""

from typing import Annotated, Any

import msgspec


class Bound:
    """A constraint in an annotation: `Annotated[int, Bound(ge=0)]`.

    It takes the arguments of `msgspec.Meta`. With a plain `Meta`, the constraint would also be
    checked whenever an entry of the Raft log is decoded.
    """

    def __init__(self, **constraints: Any) -> None:
        self.meta = msgspec.Meta(**constraints)


#: A log index or a client's flags: an unsigned integer of 64 bits.
Unsigned = Annotated[int, Bound(ge=0)]

#: Milliseconds since 1970. The sum of such a time and any delay still fits in 64 bits.
TimeMs = Annotated[int, Bound(ge=0, le=1 << 62)]
