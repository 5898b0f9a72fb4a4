"""A template costs a server little, whoever sends it, and whatever name it is rendered for."""

from pathlib import Path
from typing import Any

import dns.asyncquery
import dns.message
import dns.rcode
import pytest

from registry.features.queries import endpoints
from registry.state.regexp import compile_pattern
from support.access.guarded import AS_ROOT, ROOT, Guarded, guarded_thread, rules
from support.timing.work import work_meter


def template(name: str, regexp: str = "", service: str = "web", **more: Any) -> dict[str, Any]:
    kind = {"Type": "name_prefix_match", "Regexp": regexp, "RemoveEmptyTags": True}
    return {"Name": name, "Template": kind, "Service": {"Service": service, **more}}


async def cheaply(agent: Guarded, line: str, token: str, body: object = None) -> tuple[int, int]:
    """Send a request that must cost little. Return its status, and how much RE2 has compiled."""
    compile_pattern.cache_clear()
    with work_meter() as meter, meter.measure() as work:
        status = await agent.status(line, token, body)
    assert work.match_steps < 1_000_000
    assert work.peak_bytes < 4 << 20
    return status, work.pattern_characters


async def dns_status(agent: Guarded, name: str) -> int:
    question = dns.message.make_query(f"{name}.query.consul", "A")
    answer = await dns.asyncquery.tcp(question, "127.0.0.1", port=agent.ports.dns)
    return answer.rcode()


@pytest.mark.parametrize(
    ("body", "without_token"),
    [
        pytest.param(template("a" * 4000, "(a*)" * 1000), 413, id="groups"),
        pytest.param(template("a" * 1000, "(a*)" * 1000), 403, id="groups-and-a-valid-name"),
        pytest.param(template("a" * 100_000, Tags=["${name.full}" * 8000]), 413, id="variables"),
        pytest.param(template("a" * 1000, Tags=["${name.full}" * 8] * 1000), 403, id="many-tags"),
        pytest.param(template("a" * 1000, "a*", Near="${match(0)}" * 90), 403, id="matches"),
    ],
)
async def test_a_costly_template_is_refused(
    agent: Guarded, body: dict[str, Any], without_token: int
) -> None:
    made = await agent.ok("POST query", body=template("other"))
    for line in ("POST query", f"PUT query/{made['ID']}"):
        assert await cheaply(agent, line, "", body) == (without_token, 0)
        assert (await cheaply(agent, line, ROOT, body))[0] == 413


@pytest.mark.parametrize(
    "body",
    [template("a", "(a*)" * 1000), template("a", Tags=["${name.full}" * 8000])],
    ids=["groups", "variables"],
)
async def test_a_stored_template_above_a_limit_fails_when_used(
    agent: Guarded, body: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(endpoints, "query_error", lambda query: None)  # as in an earlier version
    made = await agent.ok("POST query", body=body)
    backup = (await agent.send("GET snapshot")).content
    assert (await agent.http.put("/v1/snapshot", content=backup, headers=AS_ROOT)).is_success
    name = "a" * 4000
    assert (await cheaply(agent, f"GET query/{name}/execute", ""))[0] == 413
    assert (await cheaply(agent, f"GET query/{name}/explain", ROOT))[0] == 413
    assert await cheaply(agent, f"GET query/{name}/explain", "") == (403, 0)
    assert await dns_status(agent, "a" * 63) == dns.rcode.SERVFAIL
    assert await agent.status(f"GET query/{made['ID']}") == 200
    assert await agent.status(f"DELETE query/{made['ID']}") == 200


@pytest.mark.parametrize(
    "body",
    [template("a", "(a*)" * 60), template("a", Tags=["${name.full}" * 20])],
    ids=["groups", "variables"],
)
async def test_only_a_long_name_fails(agent: Guarded, body: dict[str, Any]) -> None:
    await agent.ok("POST query", body=body)
    assert (await cheaply(agent, f"GET query/{'a' * 60_000}/execute", ""))[0] == 413
    assert await agent.status(f"GET query/{'a' * 253}/execute", "") == 200


@pytest.mark.agent(tokens={"agent": ROOT, "default": ROOT})
async def test_the_templates_of_consul_s_manual_work(agent: Guarded) -> None:
    service = {"Service": "mysql-customer", "Tags": ["primary"]}
    await agent.ok(
        "PUT catalog/register", body={"Node": "n", "Address": "10.0.0.1", "Service": service}
    )
    geo = template("geo-db", r"^geo-db-(.*?)-([^\-]+?)$", "mysql-${match(1)}", Tags=["${match(2)}"])
    for body in (geo, template("", service="${name.full}")):
        await agent.ok("POST query", body=body)
    for name in ("geo-db-customer-primary", "mysql-customer"):
        assert len((await agent.ok(f"GET query/{name}/execute"))["Nodes"]) == 1
        assert await dns_status(agent, name) == dns.rcode.NOERROR


def test_a_client_agent_accepts_a_template_as_soon_as_the_policy_does(tmp_path: Path) -> None:
    with guarded_thread(tmp_path, "server", "-server", "-bootstrap") as server:
        join = f"-retry-join=127.0.0.1:{server.ok('GET agent/self')['Member']['Port']}"
        with guarded_thread(tmp_path, "client", join) as client:
            token = server.issue(rules(query=":read"))
            assert client.send("POST query", token.secret, template("a")).status == 403
            policy = {"Name": token.policy_name, "Rules": rules(query=":write")}
            server.ok(f"PUT acl/policy/{token.policy}", body=policy)
            client.ok("POST query", token.secret, template("a"))
