"""Derives the JSON objects in responses from records."""

from collections.abc import Callable
from typing import Any, get_type_hints

import msgspec

from registry.api_objects.base import ApiObject


def derived_from[Object: ApiObject](
    record: type[msgspec.Struct], *without: str, **names: str
) -> Callable[[type[Object]], type[Object]]:
    """Return a class decorator that copies a record's fields, except `without`, to an API object.

    The class declares only added fields and fields with another type. `names` renames fields for
    the API. So a new field of the record appears in responses automatically.
    """

    def derive(stated: type[Object]) -> Any:
        hints = get_type_hints(record) | get_type_hints(stated)
        fields = [
            (name, hints[name], msgspec.field(name=names.get(name)))
            for name in dict.fromkeys(record.__struct_fields__ + stated.__struct_fields__)
            if name not in without
        ]
        return msgspec.defstruct(
            stated.__name__, fields, bases=(ApiObject,), module=stated.__module__
        )

    return derive
