"""Denials explain themselves, and `explain` answers what would happen."""

import json
from typing import Any

import pytest

from support.access.guarded import AS_ROOT, ROOT, Guarded, guarded_agent

READ = 'key_prefix "app/" { policy = "read" }'
RULES = f"""{READ}
key_prefix "tmp/" {{ policy = "write" }}
key "tmp/private" {{ policy = "deny" }}
"""

TXN = [{"KV": {"Verb": "set", "Key": "app/a"}}]
HIDDEN_RULE = 'key "<hidden>" { policy = "deny" }'

#: Request and body; then status, resource, name, access and rule.
DENIALS: list[tuple[Any, ...]] = [
    ("PUT /v1/kv/app/é", None, 403, "key", "app/é", "write", READ),
    ("GET /v1/kv/other%ff", None, 403, "key", "other?", "read", ""),
    ("GET /v1/kv/" + "k" * 900, None, 403, "key", "k" * 400 + "…", "read", ""),
    ("PUT /v1/txn", TXN, 409, "key", "app/a", "write", READ),
    ("DELETE /v1/kv/tmp/?recurse", None, 403, "key", "tmp/", "write-tree", HIDDEN_RULE),
    ("PUT /v1/agent/service/deregister/id", None, 403, "service", "<hidden>", "write", ""),
    ("GET /v1/acl/tokens", None, 403, "acl", "", "read", ""),
    ("GET /v1/operator/keyring", None, 403, "keyring", "", "read", ""),
]


async def test_a_denial_names_resource_access_token_and_rule() -> None:
    async with guarded_agent(service={"id": "id", "name": "unseen"}) as agent:
        holder = await agent.issue(RULES)
        for request, body, status, resource, name, access, rule in DENIALS:
            answer = await agent.http.request(*request.split(), json=body, headers=holder.headers)
            assert answer.status_code == status, request
            assert json.loads(answer.headers["X-Registry-Denied"]) == {
                "Resource": resource,
                "Name": name,
                "Access": access,
                "AccessorID": holder.accessor,
                "Rule": rule,
                "Policy": rule and holder.policy_name,
            }


async def test_body_and_log_say_what_a_token_lacks(caplog: pytest.LogCaptureFixture) -> None:
    async with guarded_agent(service={"id": "id", "name": "unseen"}) as agent:
        holder = await agent.issue(RULES)
        lacks = f"Permission denied: token with AccessorID '{holder.accessor}' lacks permission"
        check = {"Name": "c", "TTL": "1m", "ServiceID": "id"}
        for request, body, permission, name in (
            ("PUT kv/app/é", None, "key:write", ' on "app/é"'),
            ("GET kv/a%ff%0a", None, "key:read", r' on "a\xff\n"'),
            ("DELETE kv/tmp/?recurse", None, "key:write-tree", ' on "tmp/"'),
            ("PUT agent/check/register", check, "service:write", ' on "<hidden>"'),
            ("GET acl/tokens", None, "acl:read", ""),
        ):
            answer = await agent.send(request, holder.secret, body)
            assert answer.text == f"{lacks} '{permission}'{name}"
            assert f"{lacks} '{permission}'" in caplog.text
        assert holder.secret not in caplog.text

        writes = [{"KV": {"Verb": "set", "Key": key}} for key in ("app/a", "tmp/a", "b")]
        assert (await agent.send("PUT txn", holder.secret, writes)).json()["Errors"] == [
            {"OpIndex": 0, "What": f"{lacks} 'key:write' on \"app/a\""},
            {"OpIndex": 2, "What": f"{lacks} 'key:write' on \"b\""},
        ]
        anonymous = "Permission denied: anonymous token lacks permission 'acl:read'. The anonymous"
        assert (await agent.send("GET acl/tokens", "")).text.startswith(anonymous)
        assert (await agent.send("GET acl/tokens", "unknown")).text == "ACL not found"


async def test_explain_decides_for_a_token_and_for_rules_to_try(agent: Guarded) -> None:
    holder = await agent.issue(RULES)
    own = holder.headers
    more = 'key "app/a" { policy = "write" }'
    writes = [{"Resource": "key", "Name": key, "Access": "write"} for key in ("app/a", "tmp/a")]

    async def ask(headers: dict[str, str], **body: Any) -> Any:
        body = {"Requests": writes, **body}
        answer = await agent.http.post("/v1/acl/explain", json=body, headers=headers)
        if answer.is_error:
            return answer.status_code
        return [each["Allowed"] for each in answer.json()["Decisions"]]

    assert await ask({}) == [False, False]
    assert await ask(own) == await ask(AS_ROOT, AccessorID=holder.accessor) == [False, True]
    assert await ask(own, Rules=more) == [True, False]
    assert await ask(own, Rules=more, AccessorID=holder.accessor) == [True, True]
    assert await ask({}, AccessorID=holder.accessor) == 403
    assert await ask(AS_ROOT, AccessorID="nobody") == 403
    assert await ask(own, Rules="key {") == 400
    for wrong in (writes * 200, [{"Resource": "node", "Access": "list"}], [{}], [None], 7):
        assert await ask(own, Requests=wrong) == 400


async def test_the_command_line_explains(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with guarded_agent() as agent:
        holder = await agent.issue(RULES)
        why = f'policy "{holder.policy_name}" has {READ}\n'
        assert await agent.run_command(holder.secret, "kv put", "app/a") == 1
        assert capsys.readouterr().err.endswith("lacks permission 'key:write' on \"app/a\")\n")
        monkeypatch.setenv("REGISTRY_EXPLAIN", "1")
        assert await agent.run_command(holder.secret, "kv put", "app/a") == 1
        assert f'{holder.accessor} lacks key:write on "app/a": {why}' in capsys.readouterr().err
        flag = f"-accessor={holder.accessor[:8]}"
        assert await agent.run_command(ROOT, "acl explain", flag, "key:write:app/a:b") == 2
        assert f'denied  key:write on "app/a:b"  {why}' in capsys.readouterr().out
        assert await agent.run_command(holder.secret, "acl explain") == 0
        assert 'key_prefix  "tmp/"' in capsys.readouterr().out
