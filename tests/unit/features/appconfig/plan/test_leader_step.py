"""What the leader refuses before the log has it, also if an agent has checked nothing."""

import json
from typing import Any

import pytest

from registry.appconfig.revisions import comparison
from registry.appconfig.revisions.revision import Assignment
from registry.appconfig.uploads import Upload, pack
from registry.calls.base import with_token
from registry.calls.state import CommandCall
from registry.errors import RegistryError
from registry.features.appconfig.plan import planner
from registry.features.appconfig.proposal import Proposal
from registry.features.appconfig.store.apply_release import ApplyRelease
from registry.runtime.file_tree import BYTES_MAX, PATHS_MAX
from registry.runtime.sandbox import in_sandbox
from support.access.guarded import ROOT, Guarded
from support.inputs.releases import release_of


def body(**counts: int) -> dict[str, Any]:
    """Each profile of `web` gets a file with so many values."""
    layers = {name: {f"{name}{n}": 0 for n in range(count)} for name, count in counts.items()}
    return {"Files": {f"web/{name}.json": json.dumps(each) for name, each in layers.items()}}


async def apply_first_release(agent: Guarded) -> None:
    await agent.ok("PUT release/apply", body=body(default=6, prod=1))


pytestmark = pytest.mark.agent(secrets={}, prepare=apply_first_release)


async def test_proposals_of_a_hostile_agent_are_refused(agent: Guarded) -> None:
    def upload(files: dict[str, bytes]) -> Proposal:
        return Proposal(repository="r", upload=pack(Upload(files, {})))

    nested = Assignment(application="web/instance", name="a", value="1")
    async with agent.rpc() as server:
        for proposal, error in (
            (Proposal(repository="r", upload=b"junk"), "corrupt"),
            (Proposal(assignments=(nested,)), "name"),
            (upload({"web/../default.yaml": b"a: 1"}), "path"),
            (upload({"web/default.yaml": bytes(BYTES_MAX + 1)}), "at most 8 MiB"),
            (upload({f"web/{n}": b"" for n in range(PATHS_MAX + 1)}), "at most 10000 files"),
        ):
            with pytest.raises(RegistryError, match=error):
                await CommandCall(command=ApplyRelease(proposal=proposal)).send(
                    with_token(server, ROOT)
                )


async def test_an_agent_cannot_prepare_a_release_itself(agent: Guarded) -> None:
    token = await agent.token(key="config/db/:write")
    async with agent.rpc() as server:
        with pytest.raises(RegistryError, match="send either"):
            await CommandCall(command=release_of({"web": {"a": 1}})).send(with_token(server, token))
    assert len(await agent.ok("GET release/list")) == 1


@pytest.mark.parametrize(("is_deleted", "status"), [(True, 403), (False, 409)])
async def test_a_token_that_loses_its_right_while_it_waits_releases_nothing(
    agent: Guarded, monkeypatch: pytest.MonkeyPatch, is_deleted: bool, status: int
) -> None:
    token = await agent.token(key="config/:write")

    async def late(team: str, function: Any, *arguments: Any) -> Any:
        if function is comparison.compare and is_deleted:
            accessor = (await agent.ok("GET acl/token/self", token))["AccessorID"]
            await agent.ok(f"DELETE acl/token/{accessor}")
        elif function is comparison.compare:
            await agent.change(token, key="config/:read")
        return await in_sandbox(team, function, *arguments)

    monkeypatch.setattr(planner, "in_sandbox", late)
    answer = await agent.send("PUT release/apply", token, body(default=7, prod=1))
    assert (answer.status_code, len(await agent.ok("GET release/list"))) == (status, 1)
