"""The author of a change in responses."""

from __future__ import annotations

from registry.http.schemas.objects import ApiObject


class AuthorObject(ApiObject, frozen=True, omit_defaults=True):
    """`Description` is that of the token, and names the agent or plugin that has used it.

    `Address` is that of the client, as the agent of `Node` sees it.
    """

    description: str = ""
    accessor_id: str = ""
    address: str = ""
    node: str = ""
