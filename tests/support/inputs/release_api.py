"""Short forms of the requests that tests of releases send to a `Guarded` agent."""

from collections.abc import Mapping
from typing import Any

from support.access.guarded import ROOT, Guarded

APPLY = "PUT release/apply"
PLAN = "PUT release/plan"


async def apply(agent: Guarded, files: Mapping[str, str], token: str = ROOT, **fields: Any) -> Any:
    return await agent.ok(APPLY, token, {"Files": files, **fields})


def setting(name: str, value: str, app: str = "web", **fields: Any) -> dict[str, Any]:
    return {"Set": [{"Application": app, "Name": name, "Value": value, **fields}]}


def rollback(app: str = "web", to: int = 0, **fields: int) -> dict[str, Any]:
    return {"Rollback": {"Application": app, "To": to, **fields}}


def resume(app: str = "web", *, force: bool = False) -> dict[str, Any]:
    return {"Resume": app} | ({"Force": True} if force else {})


async def read(agent: Guarded, app: str, profile: str = "", token: str = ROOT) -> Any:
    return await agent.ok(f"GET appconfig/{app}?profile={profile}", token)


def states(answer: Mapping[str, Any]) -> dict[str, str]:
    """Of each application in a plan, in the answer to `apply`, or in a release."""
    return {each["Application"]: each["State"] for each in answer["Applications"]}


def stops(answer: Mapping[str, Any]) -> dict[str, str]:
    return {each["Application"]: each["Kind"] for each in answer["Stopped"]}


async def follow(agent: Guarded, app: str, node: str = "n1") -> None:
    """Register an instance that follows changes and never takes one, so a rollout keeps running."""
    await agent.register(node, app)
    await agent.ok(f"PUT appconfig/{app}/running", body={"Instance": app, "Node": node})


async def report(agent: Guarded, profiles: str, app: str = "web") -> None:
    """Register an instance that reports these profiles."""
    await agent.register("n1", app)
    body = {"Instance": app, "Node": "n1", "Profiles": profiles.split(",")}
    await agent.ok(f"PUT appconfig/{app}/running", body=body)
    await agent.until(f"release/status/{app}", lambda it: it["Instances"][0].get("Profiles"))
