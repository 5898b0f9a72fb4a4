"""`ACL`: manages tokens, policies, roles, auth methods and binding rules; login and bootstrap."""

from dataclasses import dataclass
from typing import Any, Final

from . import resolution
from .call import Call, CallError, Methods, Reply, validated

methods = Methods()

#: Arguments that narrow a list.
_FILTERS: Final = ("Policy", "Role", "AuthMethod", "ServiceName")

#: Fields of an expanded token that go into the reply itself, not into its `Token`.
_EXPANSION: Final = (
    *("ExpandedPolicies", "ExpandedRoles", "ResolvedByAgent"),
    *("AgentACLDefaultPolicy", "AgentACLDownPolicy"),
)


@dataclass(frozen=True, slots=True)
class _Kind:
    """A kind of ACL object, such as policy or role, with its read, list, set and delete methods."""

    name: str
    plural: str
    path: str
    list_path: str
    deleted: str | bool  # the reply to a deletion; Go would fail to decode nil
    key: str = "ID"  # the field that identifies an object

    async def read(self, call: Call) -> Any:
        if key := call.text(self.name + self.key):
            reply = await _find(call, f"{self.path}/", key)
        else:
            reply = await _find(call, f"{self.path}/name/", call.text(f"{self.name}Name"))
        return {self.name: _found(reply), **reply.meta}

    async def list(self, call: Call) -> Any:
        filters = [(each.lower(), call.text(each)) for each in _FILTERS if call.text(each)]
        return await (await call.get(self.list_path, "", filters)).listing(self.plural)

    async def set(self, call: Call) -> Any:
        key = call.text(f"{self.name}.{self.key}")
        return await _put(call, self.path, key, call.body(self.name))

    async def delete(self, call: Call) -> Any:
        await call.send("DELETE", f"{self.path}/", call.text(self.name + self.key))
        return self.deleted


_TOKEN: Final = _Kind("Token", "Tokens", "/v1/acl/token", "/v1/acl/tokens", "")

for _kind in (
    _Kind("Policy", "Policies", "/v1/acl/policy", "/v1/acl/policies", ""),
    _Kind("Role", "Roles", "/v1/acl/role", "/v1/acl/roles", ""),
    _Kind("BindingRule", "BindingRules", "/v1/acl/binding-rule", "/v1/acl/binding-rules", True),
    _Kind("AuthMethod", "AuthMethods", "/v1/acl/auth-method", "/v1/acl/auth-methods", True, "Name"),
):
    methods.add(f"ACL.{_kind.name}Read")(_kind.read)
    methods.add(f"ACL.{_kind.name}List")(_kind.list)
    methods.add(f"ACL.{_kind.name}Set")(_kind.set)
    methods.add(f"ACL.{_kind.name}Delete")(_kind.delete)

methods.add("ACL.TokenList")(_TOKEN.list)
methods.add("ACL.TokenDelete")(_TOKEN.delete)


async def _find(call: Call, path: str, name: str = "", *flags: str) -> Reply:
    """Read one ACL object, without raising if it is missing.

    The API reports a missing object with 404, or with 403 "ACL not found" and an index header.
    """
    request = call.request("GET", path, name, [(flag, "") for flag in flags])
    response = await call.fetch(request)
    is_missing = response.status == 403 and "x-consul-index" in response.headers
    if response.status == 404 or (is_missing and response.body.strip() == b"ACL not found"):
        return Reply(response)
    return Reply(validated(response))


def _found(reply: Reply) -> Any:
    return reply.value() if reply.response.status == 200 else None


async def _put(call: Call, path: str, key: str, body: dict[str, Any]) -> Any:
    """Update the ACL object whose id or name is `key`. If `key` is empty, create a new object."""
    return (await call.send("PUT", f"{path}/" if key else path, key, body=body)).value()


@methods.add("ACL.TokenRead")
async def read_token(call: Call) -> Any:
    flags = ["expanded"] if call.argument("Expanded", bool) else []
    if call.text("TokenIDType") == "secret":
        call = call.having(Token=call.text("TokenID"))
        reply = await _find(call, "/v1/acl/token/self", "", *flags)
    else:
        reply = await _find(call, "/v1/acl/token/", call.text("TokenID"), *flags)
    token = _found(reply) or {}
    expansion = {name: token.pop(name, None) for name in _EXPANSION}
    if token and resolution.is_resolving(call):
        token = await resolution.with_effective_policy(call, token)
    return {
        "Token": token or None,
        "Redacted": token.get("SecretID") == "<hidden>",
        # Say which datacenter was searched: local tokens exist only in their own datacenter.
        "SourceDatacenter": call.text("Datacenter"),
        **expansion,
        **reply.meta,
    }


@methods.add("ACL.TokenSet")
async def set_token(call: Call) -> Any:
    accessor = "" if call.argument("Create", bool) else call.text("ACLToken.AccessorID")
    return await _put(call, _TOKEN.path, accessor, call.body("ACLToken"))


@methods.add("ACL.TokenClone")
async def clone_token(call: Call) -> Any:
    clone = call.text("ACLToken.AccessorID") + "/clone"
    return await _put(call, _TOKEN.path, clone, {"Description": call.text("ACLToken.Description")})


@methods.add("ACL.Login")
async def login(call: Call) -> Any:
    return (await call.send("POST", "/v1/acl/login", body=call.body("Auth"))).value()


@methods.add("ACL.Logout")
async def logout(call: Call) -> Any:
    return (await call.send("POST", "/v1/acl/logout")).value()


@methods.add("ACL.BootstrapTokens", "ACL.Bootstrap")
async def bootstrap(call: Call) -> Any:
    body = {"BootstrapSecret": call.text("BootstrapSecret")}
    try:
        return (await call.send("PUT", "/v1/acl/bootstrap", body=body)).value()
    except CallError as error:  # strip the prefix that the client agent adds itself
        raise CallError(str(error).removeprefix("Permission denied: ")) from None


@methods.add("ACL.ReplicationStatus")
async def replication_status(call: Call) -> Any:
    return (await call.get("/v1/acl/replication")).value()


@methods.add("ACL.Authorize")
async def authorize(call: Call) -> Any:
    requests = call.to_json(call.argument("Requests", list))
    return (await call.send("POST", "/v1/internal/acl/authorize", body=requests)).value()


# The old ACL system, in which the id of a token is its secret.


@methods.add("ACL.Apply")
async def apply_legacy(call: Call) -> Any:
    secret = call.text("ACL.ID")
    operation = call.text("Op")
    if operation == "delete":
        await call.send("PUT", "/v1/acl/destroy/", secret)
        return secret
    if operation != "set":
        raise CallError("Invalid ACL Operation")
    path = "/v1/acl/update" if secret else "/v1/acl/create"
    return (await call.send("PUT", path, body=call.body("ACL"))).value()["ID"]


@methods.add("ACL.Get")
async def get_legacy(call: Call) -> Any:
    return await (await call.get("/v1/acl/info/", call.text("ACL"))).listing("ACLs")


@methods.add("ACL.List")
async def list_legacy(call: Call) -> Any:
    return await (await call.get("/v1/acl/list")).listing("ACLs")
