"""`/v1/acl`: access control is not supported, so every endpoint answers that it is disabled."""

from __future__ import annotations

from registry.http.acl.common import DISABLED
from registry.http.api import ApiRequest, ApiResponse, Routes
from registry.http.operations import argument

routes = Routes()


#: Patterns and methods of the old and the new ACL API.
OPERATIONS = {
    "/v1/acl/login": "POST",
    "/v1/acl/logout": "POST",
    "/v1/acl/auth-methods": "GET",
    "/v1/acl/auth-method": "PUT",
    "/v1/acl/auth-method/": "GET PUT DELETE",
    "/v1/acl/binding-rules": "GET",
    "/v1/acl/binding-rule": "PUT",
    "/v1/acl/binding-rule/": "GET PUT DELETE",
}


async def disabled(request: ApiRequest) -> ApiResponse:
    """Not supported: always rejected, since there is no access control."""
    raise DISABLED.error()


_ID = argument("id", "The id or the name of the object.")


for _pattern, _methods in OPERATIONS.items():
    _path = (_ID,) if _pattern.endswith("/") else ()
    for _method in _methods.split():
        routes.add(_method, _pattern, *_path, DISABLED)(disabled)
