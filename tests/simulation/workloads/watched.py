"""The paths that are watched, and the requests that change their answers."""

import json
from collections.abc import Callable

#: Method, path below /v1/, and body.
_Request = tuple[str, str, str]

#: Takes one of the slots 0 and 1, and a new number to write there. The number 0 clears the slot.
_Changer = Callable[[int, int], list[_Request]]

_NODE = {"Node": "watched", "ID": "abcdef01-0000-4000-8000-000000000000", "Address": "10.9.9.9"}


def _register(**fields: object) -> _Request:
    return "PUT", "catalog/register", json.dumps(_NODE | fields)


def _deregister(service_id: str = "") -> _Request:
    return "PUT", "catalog/deregister", json.dumps({"Node": "watched", "ServiceID": service_id})


def _key(slot: int, number: int) -> list[_Request]:
    """Both slots are one key. With two, a listing's index may fall when a tombstone expires."""
    return [("PUT" if number else "DELETE", "kv/watched/a", str(number))]


def _instance(slot: int, number: int) -> list[_Request]:
    name = f"watched{slot}"
    service = {"ID": name, "Service": "watched", "Port": number}
    check = {"Name": name, "ServiceID": name, "Status": "passing" if number % 3 else "critical"}
    return [_register(Service=service, Check=check) if number else _deregister(name)]


def _node(slot: int, number: int) -> list[_Request]:
    return _instance(slot, number) if number else [_deregister()]


def _proxy(slot: int, number: int) -> list[_Request]:
    name = f"proxy{slot}"
    proxy = {"DestinationServiceName": "watched"}
    service = {"Service": name, "Kind": "connect-proxy", "Port": number, "Proxy": proxy}
    return [_register(Service=service) if number else _deregister(name)]


CATALOG = "/v1/catalog/service/watched?"
HEALTH = "/v1/health/service/watched?"

CHANGES: dict[str, _Changer] = {
    "/v1/kv/watched/a?": _key,
    "/v1/kv/watched/?recurse&": _key,
    "/v1/catalog/node/watched?": _node,
    "/v1/catalog/node/abcdef01?": _node,
    CATALOG: _instance,
    HEALTH: _instance,
    "/v1/health/connect/watched?": _proxy,
}
