"""`/v1/acl/explain` says what a token may do and why. `/v1/acl/suggest` says what it has needed."""

import asyncio
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from registry.acl.permissions import ACCESSES, Permission, Permissions
from registry.acl.rules import UNNAMED, parse_rules
from registry.api_objects.acl import (
    DecisionObject,
    ExplanationObject,
    RecorderObject,
    RuleObject,
    SuggestionObject,
)
from registry.enums import is_one_of
from registry.errors import InvalidRules
from registry.features.acl.http.common import NOT_FOUND, AclRoutes, object_body
from registry.features.acl.state.explain import GetCallerPermissions, GetGrant
from registry.features.acl.suggestion import suggest_rules
from registry.features.acl.usage import GatherUsageCall, ServerUsage
from registry.http.api import ApiRequest
from registry.http.operations import ErrorResponse, argument
from registry.http.reads import ask
from registry.http.requests.bodies import UNDECODABLE
from registry.http.requests.params import CONSISTENCY, DATACENTER
from registry.http.schemas.body_readers import fields, read_body, text
from registry.runtime.background import Throttle, in_background
from registry.runtime.wall_clock import now_ms
from registry.state.acl.grants import Grant, permissions_of
from registry.values.fields.decoder import ListKind, ObjectKind
from registry.values.text.times import time_text

routes = AclRoutes(is_namespaced=True, has_secret_ids=True)

#: Any token may call this endpoint, so the work for one request is limited.
REQUESTS_MAX: Final = 256
#: The policy name under which the response lists the rules that the request has sent.
GIVEN_POLICY: Final = "(given rules)"

#: The thread that parses the rules in a request. With a shared pool, callers could tie up the
#: threads that write long responses.
_parser: Final = ThreadPoolExecutor(1, thread_name_prefix="rules")

_INVALID: Final = ErrorResponse(400, "Cannot explain: …")
_ACCESSOR: Final = argument("accessor", "The accessor of the token.", "Missing token accessor")


def _permission(resource: str = "", name: str = "", access: str = "") -> Permission:
    if not is_one_of(resource, ACCESSES):
        raise _INVALID.error(f"the resource must be one of {', '.join(ACCESSES)}")
    if not is_one_of(access, ACCESSES[resource]):
        raise _INVALID.error(f"the access to {resource} must be {' or '.join(ACCESSES[resource])}")
    return Permission(resource, "" if resource in UNNAMED else name, access)


_PERMISSION: Final = ObjectKind(fields(resource=text, name=text, access=text), _permission)
_BODY: Final = fields(accessor_id=text, rules=text, requests=ListKind(_PERMISSION))


@routes.post(
    "/v1/acl/explain",
    DATACENTER,
    *CONSISTENCY,
    object_body(_BODY, UNDECODABLE),
    _INVALID,
    NOT_FOUND,
)
async def explain(request: ApiRequest) -> ExplanationObject:
    """List the rules of a token, and say whether it would be allowed each of `Requests`.

    By default this examines the caller's token. `AccessorID` selects another token, which needs acl
    read. With `AccessorID`, `Rules` are added to that token's rules. Without it, `Rules` are
    examined alone.
    """
    body = await read_body(request, _BODY, "Explain")
    accessor = body.get("accessor_id", "").lower()
    given = body.get("rules")
    if len(asked := body.get("requests", ())) > REQUESTS_MAX:
        raise _INVALID.error(f"more than {REQUESTS_MAX} requests")
    caller = (await ask(request, GetCallerPermissions(), request.options)).value
    grant: Grant | None  # None: the caller's own permissions
    if accessor and accessor != caller.accessor:
        grant = await _grant(request, accessor)
    else:
        grant = None if accessor or given is None else Grant("")

    try:
        parse = partial(parse_rules, given or "", GIVEN_POLICY, is_kept=False)
        added = await asyncio.get_running_loop().run_in_executor(_parser, parse) if given else ()
    except InvalidRules as error:
        raise _INVALID.error(error) from error

    def explanation(throttle: Throttle) -> ExplanationObject:
        default = caller.default_policy
        subject = (
            caller if grant is None else permissions_of(grant, default, request.caller.datacenter)
        )
        permissions = Permissions(
            (*subject.rules, *added), subject.default_policy, subject.accessor
        )
        return _explanation(
            permissions, asked, "observe" if caller.observes else "enforce", throttle
        )

    return await in_background(explanation)


async def _grant(request: ApiRequest, accessor: str) -> Grant:
    found = await ask(request, GetGrant(accessor=accessor), request.options)
    grant = found.value
    if grant is None or grant.is_expired(now_ms()):
        raise NOT_FOUND.error()
    return grant


def _explanation(
    permissions: Permissions, asked: Sequence[Permission], mode: str, throttle: Throttle
) -> ExplanationObject:
    decisions = map(permissions.explain, throttle.through(asked))
    return ExplanationObject(
        AccessorID=permissions.accessor,
        DefaultPolicy=permissions.default_policy,
        Mode=mode,
        Rules=[
            RuleObject(Resource=resource, Name=name, Prefix=is_prefix, Access=access, Policy=policy)
            for resource, name, is_prefix, access, policy in sorted(permissions.rules)
        ],
        Decisions=[
            DecisionObject(
                Resource=each.permission.resource,
                Name=each.permission.name,
                Access=each.permission.access,
                Allowed=each.allowed,
                Rule=each.rule,
                Policy=each.policy,
            )
            for each in decisions
        ],
    )


@routes.get("/v1/acl/suggest/", _ACCESSOR, DATACENTER, NOT_FOUND)
async def suggest(request: ApiRequest) -> SuggestionObject:
    """Return the smallest policy that allows all the recorded activity of a token.

    `Complete` is false if a server has an `Error`. This also works for a deleted token.
    """
    accessor = _ACCESSOR.of(request).lower()
    records = await request.caller.ask(GatherUsageCall(accessor, request.token))
    used = {
        Permission(*permission) for each in records if each.usage for permission in each.usage.needs
    }
    if not used:
        # Raises for an unknown accessor, so that a typo does not look like an unused token.
        await _grant(request, accessor)
    lines = await in_background(lambda throttle: suggest_rules(used))
    servers = list(map(_recorder, records))
    is_complete = not any(server["Error"] for server in servers)
    return SuggestionObject(
        AccessorID=accessor,
        Rules="".join(f"{line}\n" for line in lines),
        Complete=is_complete,
        Servers=servers,
    )


def _recorder(record: ServerUsage) -> RecorderObject:
    if (usage := record.usage) is None:
        return RecorderObject(Node=record.node, Since=None, Error=record.error)
    too_much = "the token used too many names, or one that fits in no rule; write prefix rules"
    error = "" if usage.is_complete else too_much
    return RecorderObject(Node=record.node, Since=time_text(usage.since_ms), Error=error)
