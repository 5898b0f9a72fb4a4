"""A leader on which the config server is off refuses the writes that it cannot judge."""

import pytest

from registry.calls.base import with_token
from registry.calls.state import CommandCall
from registry.errors import Rejected
from support.access.guarded import ROOT, Guarded
from support.inputs.releases import release_of

OFF = "is off on the leader, test-node: remove appconfig from plugins.disable there"

pytestmark = pytest.mark.agent(selection={"disable": ["appconfig"]})


async def test_what_the_leader_must_prepare_is_refused(agent: Guarded) -> None:
    async with agent.rpc() as server:
        with pytest.raises(Rejected, match=OFF):
            await CommandCall(command=release_of({"web": {"a": 1}})).send(with_token(server, ROOT))
