"""What a delta has, by the time and by the client."""

import sys
from pathlib import Path

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from registry_eureka.listing import Listing

from registry.values.catalog import Check, InstanceHealth, Node, Service


def test_a_delta_has_all_that_may_be_new_to_its_client() -> None:
    def update(first: int, now_s: float) -> None:
        node = Node(node="n")
        checks = [Check(status="passing", output=f"at {now_s}")]
        services = [Service(name="db", id=str(n)) for n in range(first, first + 300)]
        list(listing.update([InstanceHealth(node, each, checks) for each in services], now_s))

    def delta(address: str, now_s: float) -> list[str]:
        return [f"{it.action} {it.document['instanceId']}" for it in listing.delta(address, now_s)]

    listing = Listing(lambda name: True, retention_s=180)
    update(0, 0)
    for address in ("steady", "paused"):
        listing.whole(address, 1)
    assert len(delta("steady", 30)) == 300  # another client there may predate this agent
    update(0, 170)
    assert delta("steady", 181) == []
    update(1, 200)
    replacement = ["DELETED n:0", "ADDED n:300"]
    assert delta("steady", 210) == delta("steady", 379) == replacement
    assert delta("steady", 381) == []
    assert [delta("paused", 1000), delta("paused", 1030)] == [replacement, []]
    assert [len(delta("from another agent", now_s)) for now_s in (1000, 1030)] == [301, 0]
    update(0, 2000)
    assert delta("steady", 2001) == ["DELETED n:300", "ADDED n:0"]
