"""`/v1/acl`: access control is not supported, so every endpoint answers that it is disabled."""

from __future__ import annotations

from registry.http.acl.common import DISABLED
from registry.http.api import ApiRequest, ApiResponse, Routes
from registry.http.operations import argument

routes = Routes()


#: Patterns and methods of the old and the new ACL API.
OPERATIONS = {
    "/v1/acl/bootstrap": "PUT",
    "/v1/acl/replication": "GET",
    "/v1/acl/rules/translate": "POST",
    "/v1/acl/rules/translate/": "GET",
    "/v1/acl/login": "POST",
    "/v1/acl/logout": "POST",
    "/v1/acl/token/self": "GET",
    "/v1/acl/auth-methods": "GET",
    "/v1/acl/auth-method": "PUT",
    "/v1/acl/auth-method/": "GET PUT DELETE",
    "/v1/acl/binding-rules": "GET",
    "/v1/acl/binding-rule": "PUT",
    "/v1/acl/binding-rule/": "GET PUT DELETE",
    "/v1/acl/create": "PUT",
    "/v1/acl/update": "PUT",
    "/v1/acl/destroy/": "PUT",
    "/v1/acl/info/": "GET",
    "/v1/acl/clone/": "PUT",
    "/v1/acl/list": "GET",
    "/v1/internal/acl/authorize": "POST",
}


async def disabled(request: ApiRequest) -> ApiResponse:
    """Not supported: always rejected, since there is no access control."""
    raise DISABLED.error()


_ID = argument("id", "The id or the name of the object.")


for _pattern, _methods in OPERATIONS.items():
    _path = (_ID,) if _pattern.endswith("/") else ()
    for _method in _methods.split():
        routes.add(_method, _pattern, *_path, DISABLED)(disabled)
