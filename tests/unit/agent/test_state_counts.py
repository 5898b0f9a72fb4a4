"""The gauges of the state are counted again only where it has changed."""

import random
from contextlib import closing

import pytest

from registry.agent.telemetry import state_counts
from registry.agent.telemetry.state_counts import StateCounts
from registry.state.catalog.commands import Deregister, Register
from registry.state.catalog.queries import CountUsage
from registry.state.kv import KvSet
from registry.testing.consensus import InstantBackend
from registry.values.catalog import Check, Service
from support.inputs.list_changes import small_pages


@pytest.fixture(autouse=True)
def _small_pages():
    with small_pages():
        yield


def measured(counts, machine):
    with closing(machine.snapshot()) as snapshot:
        return list(counts.measure(machine.lists.at_present()(snapshot)))


def registration(node, service_id, name, status="passing", of_node=False):
    check = Check(
        node=node,
        check_id="node" if of_node else f"of-{service_id}",
        status=status,
        service_id="" if of_node else service_id,
    )
    service = Service(node=node, id=service_id, name=name)
    return Register(node=node, address="10.0.0.1", service=service, checks=(check,))


@pytest.mark.parametrize("seed", range(3))
async def test_they_equal_a_whole_count_after_any_change(seed):
    rng = random.Random(seed)
    backend, counts = InstantBackend(), StateCounts()
    for _ in range(200):
        node, service_id = f"n{rng.randrange(4)}", f"i{rng.randrange(4)}"
        name = rng.choice(["web", "Web", "db", "consul"])
        status = rng.choice(["passing", "warning", "critical"])
        commands = [
            *(registration(node, service_id, name, status, each) for each in (True, False, False)),
            Deregister(node=node, service_id=rng.choice(["", service_id, service_id])),
            Deregister(node=node, check_id="node"),
            KvSet(key=service_id.encode() + node.encode(), value=b""),
        ]
        await backend.write(rng.choice(commands))
        found = measured(counts, backend.machine)
        assert found == list((whole := StateCounts()).measure(backend.machine.reader))
        assert counts.instances == whole.instances
    values = {each.name: each.value for each in found}
    with closing(backend.machine.snapshot()) as snapshot:
        _, usage = CountUsage().run(snapshot)
    for name, count in ("nodes", usage.nodes), ("services", usage.services):
        assert values[f"state.{name}"] == count
    assert values["state.billable_service_instances"] == usage.billable


async def test_only_a_changed_page_is_counted_again(monkeypatch):
    backend, counts = InstantBackend(), StateCounts()
    for at in range(50):
        await backend.write(registration(f"n{at}", "i", f"s{at}"))
    measured(counts, backend.machine)
    counted, original = [], state_counts._counted
    monkeypatch.setattr(state_counts, "_counted", lambda rows: counted.append(1) or original(rows))
    await backend.write(KvSet(key=b"a", value=b""))
    await backend.write(registration("n7", "i", "s7", "critical"))
    measured(counts, backend.machine)
    assert 1 <= len(counted) <= 5
