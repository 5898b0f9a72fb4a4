"""The base class of the objects in responses, and the parts that many of them share."""

from collections.abc import Callable
from functools import cache
from typing import Any, Self, override

import msgspec

from registry.values.text.api_names import api_name


class ApiObject(msgspec.Struct, frozen=True, gc=False, rename=api_name):
    """An object in a response. Its fields are encoded in the order of their definition."""

    @override
    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        cls.of = vars(ApiObject)["of"]  # type: ignore[method-assign]  # a base's has other fields

    @classmethod
    def of(cls, source: object, /, **stated: Any) -> Self:
        """Build the object from the attributes of `source`. Keyword arguments override them."""
        build: Callable[..., Self] = _compiled_of(cls)
        cls.of = staticmethod(build)  # type: ignore[method-assign]
        return build(source, **stated)


@cache
def _compiled_of(kind: type[ApiObject]) -> Any:
    """Write `of` for one class, as `dataclasses` writes `__init__`.

    Lists call it for each row, and a loop over the fields takes three times as long.
    """
    names = kind.__struct_fields__
    parameters = "".join(f", {name}=..." for name in names)
    values = ", ".join(f"{name}=_source.{name} if {name} is ... else {name}" for name in names)
    return eval(f"lambda _source, /{parameters}: _kind({values})", {"_kind": kind})


class AuthorObject(ApiObject, frozen=True, omit_defaults=True):
    """Who made a change. `Description` names the token, and the agent or plugin that used it.

    A login is named as "NAME (SUBJECT)", and any other token by its description.
    `Address` is the client's address, as seen by the agent on `Node`.
    """

    description: str = ""
    accessor_id: str = ""
    address: str = ""
    node: str = ""
