"""Reads the service mesh settings of a service from a request body."""

from typing import Final

from registry.http.schemas.body_readers import anything, flag, integer, text
from registry.values.fields.decoder import Kind, ListKind, MapKind, Member, ObjectKind
from registry.values.proxy_settings import PROXY_SETTINGS, folded

_LEAVES: Final = {"text": text, "int": integer, "bool": flag, "any": anything}


def _kind_of(name: str) -> Kind:
    """Return the parser for a type of mesh setting, such as "Proxy" or "int".

    Only `Connect` ignores unknown fields.
    """
    if name in _LEAVES:
        return _LEAVES[name]
    members = {
        folded(each.name): Member(each.name, each.as_type(_kind_of, ListKind, MapKind), each.name)
        for each in PROXY_SETTINGS[name]
    }
    return ObjectKind(
        members, fold=folded, ignores=lambda *_: name == "Connect", type_name="object"
    )


PROXY_KIND: Final = _kind_of("Proxy")
CONNECT_KIND: Final = _kind_of("Connect")
