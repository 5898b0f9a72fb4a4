"""The author of a change in responses."""

from __future__ import annotations

from registry.http.schemas.objects import ApiObject


class AuthorObject(ApiObject, frozen=True, omit_defaults=True):
    """Who made a change. `Description` describes the token, and the agent or plugin that used it.

    `Address` is the client's address, as seen by the agent on `Node`.
    """

    description: str = ""
    accessor_id: str = ""
    address: str = ""
    node: str = ""
