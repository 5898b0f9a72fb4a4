"""A stale read respects max_stale, and a server that never heard a leader gives none."""

from simulation.workloads.base import Workload


class StaleReads(Workload):
    survives_restores = True

    async def step(self) -> None:
        cluster = self.cluster
        limit_ms = self.rng.choice((0, 0, 50, 1000))
        lost = [each for each in cluster.servers if each.is_running and not each.driver.leader_id]
        path = "/v1/kv/a?stale" + (f"&max_stale={limit_ms}ms" if limit_ms else "")
        agent = self.rng.choice(lost or cluster.agents)
        for _ in range(2):  # the second response may come from the cache
            reply = await cluster.http(agent, "GET", path)
            if reply.status not in (200, 404):
                return
            cluster.note("stale reads checked")
            # No contact is older than the run. The factor allows for a fast clock.
            oldest_ms = limit_ms or 2 * cluster.scheduler.now_s * 1000
            if int(reply.headers[b"x-consul-lastcontact"]) > oldest_ms:
                cluster.fail("stale read", f"{agent.name} {path}: {reply}")

    async def verify(self) -> None:
        await self.step()
