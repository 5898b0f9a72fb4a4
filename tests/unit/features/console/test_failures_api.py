"""What a real agent shows about failures: drains, and the last releases."""

import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from support.access.guarded import ROOT, Guarded, guarded_thread
from support.agents.commands import command


async def only_group(agent: Guarded) -> Any:
    (group,) = (await agent.until("internal/ui/health/triage", lambda it: it["Failures"]))[
        "Failures"
    ]
    return group


async def test_a_drained_node_or_zone_is_one_group(agent: Guarded) -> None:
    node = {"Node": "n1", "Address": "10.0.0.1", "NodeMeta": {"zone": "north"}}
    for name in "ab":
        await agent.ok("PUT catalog/register", body=node | {"Service": {"Service": name}})
    for kind, name in ("node", "n1"), ("zone", "north"):
        await agent.ok("PUT drains?force", body={kind.title(): name})
        group = await only_group(agent)
        assert (group["Kind"], group["Name"], len(group["Services"])) == (kind, name, 2)
        (group,) = (await agent.ok("GET internal/ui/health/triage?service=b"))["Failures"]
        assert group["Services"][0]["Name"] == "b"
        await agent.ok(f"DELETE drains?{kind}={name}")


def test_why_shows_the_last_releases_beside_a_failing_instance_and_blames_none(
    tmp_path: Path,
) -> None:
    instance = {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "shop-api"}}
    manifest = {"registry.yaml": "rollout: {applications: {shop: {services: [shop-api]}}}"}
    report = {"Node": "n1", "Instance": "shop-api", "Release": 3}
    with guarded_thread(tmp_path, "s1", "-dev") as agent:
        address = SimpleNamespace(http_address=agent.address)
        agent.ok("PUT catalog/register", body=instance)
        for number in range(1, 5):
            files = manifest | {"shop/default.yaml": f"a: {number}", "mail/default.yaml": "a: 1"}
            body = {"Files": files, "Now": True, "Message": f"change {number}"}
            agent.ok("PUT release/apply", body=body)
        agent.ok("PUT appconfig/shop/running", body=report)
        (first,) = agent.ok("GET release/status/shop")["Instances"]
        agent.ok("PUT appconfig/shop/running", body=report | {"Follows": False})
        assert agent.ok("GET release/status/shop")["Instances"][0]["Time"] == first["Time"]
        agent.ok(
            "PUT agent/token/default", body={"Token": agent.token(service=":read", node=":read")}
        )
        assert "release" not in command(address, "why", f"-token={ROOT}", "shop-api")

        check = {"Name": "http", "ServiceID": "shop-api", "Status": "critical", "Output": "down"}
        agent.ok("PUT catalog/register", body=instance | {"Check": check})
        shown = command(address, "why", f"-token={ROOT}", "shop-api", status=2)
        assert re.search(r"release +3 of shop, since \d\d:", shown)
        releases = re.findall(r"(?m)^  (\d) +[\d:]+ +applied +change \1$", shown)
        assert releases == ["4", "3", "2"]
        assert not re.search("after|[Cc]ause|mail", shown)

        token = agent.token(service=":read", node=":read")
        assert "release" not in command(address, "why", f"-token={token}", "shop-api", status=2)
