"""The base class of the objects in responses, and the parts that many of them share."""

from typing import Any, Self

import msgspec

from registry.values.text.api_names import api_name


class ApiObject(msgspec.Struct, frozen=True, gc=False, rename=api_name):
    """An object in a response. Its fields are encoded in the order of their definition."""

    @classmethod
    def of(cls, source: object, /, **stated: Any) -> Self:
        """Build the object from the attributes of `source`. Keyword arguments override them."""
        for name in cls.__struct_fields__:
            if name not in stated:
                stated[name] = getattr(source, name)
        return cls(**stated)


class AuthorObject(ApiObject, frozen=True, omit_defaults=True):
    """Who made a change. `Description` names the token, and the agent or plugin that used it.

    A login is named as "NAME (SUBJECT)", and any other token by its description.
    `Address` is the client's address, as seen by the agent on `Node`.
    """

    description: str = ""
    accessor_id: str = ""
    address: str = ""
    node: str = ""
