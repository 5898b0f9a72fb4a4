"""Single Raft messages go wrong. TCP hides that, but Raft must not depend on it (R-5, R-28)."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from unittest.mock import patch

from registry.raft.messages import AnyMessage
from simulation.cluster.cluster import Cluster
from simulation.world.process import current_process


async def bad_messages(cluster: Cluster) -> None:
    """Drop, duplicate and reorder the messages that the running servers receive.

    A delayed message waits in the receiver's process. So it never reaches a later process, just as
    the bytes of a connection do not.
    """
    rng = cluster.rng
    counts = cluster.scheduler.counts
    loss = rng.choice((0, 0.1, 0.4))
    delay_s_max = rng.choice((0.005, 0.2, 2))

    def disturb(receive: Callable[[AnyMessage], None], message: AnyMessage) -> None:
        fates = ("dropped", "duplicated", "delayed", "passed")
        fate = rng.choices(fates, (loss, 0.2, 0.2, 0.6 - loss))[0]
        counts[f"raft message {fate}"] += 1
        if fate in ("duplicated", "passed"):
            receive(message)
        if fate in ("duplicated", "delayed"):
            current_process().call_later(rng.uniform(0, delay_s_max), receive, message)

    cluster.note("messages disturbed", f"loss={loss} delay_s_max={delay_s_max}")
    with ExitStack() as stack:
        for server in (each for each in cluster.servers if each.is_running):
            received = server.server.network.transport.received
            if "publish" not in vars(received):  # otherwise an earlier fault disturbs it
                disturbed = partial(disturb, received.publish)
                stack.enter_context(patch.object(received, "publish", disturbed))
        await cluster.linger()
