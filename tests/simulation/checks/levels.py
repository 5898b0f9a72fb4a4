"""A leader proposes nothing above the feature level of a server in its configuration."""

from registry.raft.membership import find_server
from registry.state.level import needed_level
from registry.state.machine import decode_command
from registry.values.members import MemberStatus
from simulation.checks.base import Check
from simulation.cluster.agent import Agent
from simulation.world.substitutes import PRETENDED_LEVEL


class Levels(Check):
    def submitted(self, leader: Agent, data: bytes) -> None:
        if old := self._old_peers(leader):
            command = decode_command(data)
            self._validate(old, needed_level(command).level, command)

    def _old_peers(self, leader: Agent) -> list[Agent]:
        old = (each for each in self.cluster.servers if each.feature_level < PRETENDED_LEVEL)
        configuration = leader.driver.configuration
        return [each for each in old if find_server(configuration, each.driver.server_id)]

    def _validate(self, servers: list[Agent], level: int, proposal: object) -> None:
        for server in servers:
            self.cluster.scheduler.counts["levels compared"] += 1
            if server.feature_level < level:
                detail = f"{server.name} has level {server.feature_level}, and gets {proposal}"
                self.cluster.fail("feature level", detail)

    async def verify(self) -> None:
        """New tags may need a direct exchange, and a member makes a random one every 30 s."""
        await self.cluster.within(600, "feature level", self._old_tags_error)

    async def _old_tags_error(self) -> str:
        names = {each.name for each in self.cluster.servers}
        for server in self.cluster.servers:
            for member in server.server.members.servers():
                is_live = member.name in names and member.status is MemberStatus.ALIVE
                if is_live and member.feature_level < PRETENDED_LEVEL:
                    return f"{server.name} does not know that {member.name} was upgraded"
        return ""
