"""Decides whether a cached response may still be sent. Each source of responses has its rule."""

from __future__ import annotations

from typing import Protocol
from weakref import ref

import msgspec

from registry.agent.views.view import View
from registry.http.api import LAST_CONTACT, ApiResponse
from registry.server.reading.cache_validator import CacheValidator
from registry.state.base import ReadOptions

_CONTACT_LINE = f"\r\n{LAST_CONTACT}: %d\r\n".encode()


class Validity(Protocol):
    """The rule for one cached response. The cache asks it at each use, so it must be cheap."""

    def use(self, response: ApiResponse) -> bool:
        """Whether a read would give this response now, to the token that it was made for.

        If so, update the headers that change with time, and count the read.
        """
        ...


class ReadFromState(msgspec.Struct, gc=False):
    """The `Validity` of a response from a server's own state. Its topics report the changes."""

    validator: CacheValidator
    options: ReadOptions
    token: str
    permissions: object  # see `CacheValidator.permissions_of`
    #: If set, the topics are not enough: the response is valid only at this applied index.
    applied_index: int | None
    contact_ms: int  # `X-Consul-LastContact` in the response

    def use(self, response: ApiResponse) -> bool:
        validator = self.validator
        contact_ms = validator.last_contact_ms(self.options)
        if (
            contact_ms is None
            or validator.permissions_of(self.token) is not self.permissions
            or not (
                self.applied_index is None or self.applied_index == validator.machine.applied_index
            )
        ):
            return False
        if contact_ms != self.contact_ms:
            _update_contact(response, self.contact_ms, contact_ms)
            self.contact_ms = contact_ms
        validator.count(1)
        return True


class ReadFromView:
    """The `Validity` of a response from a view's present result. It lasts while `Age` is true."""

    __slots__ = ("_age_s", "_result", "_view")

    def __init__(self, view: View, age_s: int) -> None:
        # The table counts only the bytes of a response, so that must not keep old results alive.
        self._view, self._result, self._age_s = ref(view), ref(view.result), age_s

    def use(self, response: ApiResponse) -> bool:
        view, result = self._view(), self._result()
        if view is None or result is None:
            return False
        return view.use(result) and int(view.age_s) == self._age_s


def _update_contact(response: ApiResponse, old_ms: int, new_ms: int) -> None:
    """Update `X-Consul-LastContact` in the head, or in the headers of an unfinished response."""
    response.head = response.head.replace(_CONTACT_LINE % old_ms, _CONTACT_LINE % new_ms)
    if response.headers:
        at = response.headers.index((LAST_CONTACT, str(old_ms)))
        response.headers[at] = LAST_CONTACT, str(new_ms)
