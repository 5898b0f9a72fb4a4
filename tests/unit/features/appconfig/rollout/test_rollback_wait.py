"""`rollback` says which instances keep the release, and waits only for those that can return."""

import asyncio

import pytest

from registry.features.appconfig.rollout import decisions
from support.agents.programs import GOOD, fleet_of
from support.inputs.release_api import APPLY, apply, setting
from support.timing.waiting import until

FILES = {"web/default.yaml": "a: 1", "web/prod.yaml": "a: 5", "web/nginx.conf": "1"}
#: A test that waits for this grace time runs out of its own time.
PATIENT = {"registry.yaml": "rollout: {grace: 1h, bake: 1ms}"}
HASTY = {"registry.yaml": "rollout: {grace: 1ms}"}
BAD = {"web/default.yaml": "a: 2"}


@pytest.fixture(autouse=True)
def short_silence(monkeypatch):
    monkeypatch.setattr(decisions, "SILENCE_MS", 200)


async def runs(agent, number, **fields):
    body = {"Instance": "web", "Node": "n1", "Release": number, **fields}
    await agent.ok("PUT appconfig/web/running", body=body)


async def fail(agent, check_id="web-check", output=""):
    check = {"Name": check_id, "ServiceID": "web", "Status": "critical", "Output": output}
    await agent.register("n1", "web", Check=check)


async def release_badly(agent, files, change=BAD):
    await apply(agent, files)
    await apply(agent, files | change)
    await agent.register("n1", "web")


@pytest.mark.parametrize("flags", [(), ("-now",), ("-detach",)])
@pytest.mark.parametrize("change", [BAD, {"web/nginx.conf": "2"}], ids=["value", "whole file"])
async def test_an_instance_that_reads_only_at_its_start_needs_a_restart(
    vault, release, change, flags
):
    await release_badly(vault, FILES, change)
    await runs(vault, 2, Follows=False)
    done = await release("rollback", "web", *flags)
    assert (done.status, "Success" in done.text) == (5, False)
    assert all(each in done.text for each in ("web (n1)", "restart", "Do not repeat"))


async def test_an_instance_that_reports_nothing_may_need_a_restart(vault, release):
    await release_badly(vault, FILES)
    assert (await release("rollback", "web")).status == 5


async def test_the_result_is_true_for_a_token_that_sees_no_instance(vault, release):
    await release_badly(vault, FILES)
    await runs(vault, 2, Follows=False)
    done = await release("rollback", "web", token=await vault.token(key="config/:write"))
    assert (done.status, "n1" in done.text) == (5, False)


@pytest.mark.parametrize(("number", "profiles"), [(1, []), (2, ["prod"])])
async def test_an_instance_without_the_bad_values_needs_no_restart(
    vault, release, number, profiles
):
    await release_badly(vault, FILES)
    await runs(vault, number, Follows=False, Profiles=profiles)
    assert (await release("rollback", "web", "-to=1")).status == 0


async def test_the_end_of_a_rollout_restarts_no_instance_that_it_has_not_reached(vault, release):
    await apply(vault, FILES | HASTY)
    await vault.register("n2", "web")
    await vault.register("n1", "web")
    await runs(vault, 1)
    await vault.ok(APPLY, body=setting("a", "2") | {"Rollout": {"Timeout": "1h"}})
    assert (await release("rollback", "web")).status == 0


@pytest.mark.parametrize("check_id", ["_service_maintenance:web", "serfHealth"])
async def test_an_instance_that_is_out_of_service_is_skipped(vault, release, check_id):
    await release_badly(vault, FILES | PATIENT)
    await runs(vault, 2)
    service_id = "" if check_id == "serfHealth" else "web"
    check = {"CheckID": check_id, "Name": "out", "ServiceID": service_id, "Status": "critical"}
    await vault.register("n1", "web", Check=check)
    done = await release("rollback", "web")
    assert (done.status, "Skipped" in done.text, "web (n1)" in done.text) == (0, True, True)


@pytest.mark.parametrize("number", [1, 2], ids=["dead", "still reading"])
async def test_an_instance_that_was_down_before_is_skipped(vault, release, number):
    await apply(vault, FILES | PATIENT)
    await fail(vault)
    await apply(vault, FILES | PATIENT | BAD, Now=True)
    await runs(vault, number)
    if number == 1:
        await fail(vault, output="the output of its check goes on changing")
    done = await release("rollback", "web")
    assert (done.status, "Skipped" in done.text) == (0, True)


async def test_an_instance_that_was_down_only_before_an_earlier_rollback_counts(vault, release):
    await apply(vault, FILES | HASTY)
    await fail(vault)
    await apply(vault, FILES | HASTY | BAD)
    assert (await release("rollback", "web")).status == 0
    check = {"Name": "web-check", "ServiceID": "web", "Status": "passing"}
    await vault.register("n1", "web", Check=check)
    await vault.ok(APPLY, body=setting("a", "3") | {"Now": True})
    await runs(vault, 4)
    await fail(vault)
    done = await release("rollback", "web")
    assert (done.status, "Skipped" in done.text) == (4, False)


async def test_an_instance_that_has_passed_the_rollout_and_was_stopped_is_skipped(vault, release):
    async with fleet_of(vault, FILES | PATIENT) as fleet:
        stopped, running = await fleet.start(2)
        await fleet.result(await fleet.apply(FILES | PATIENT | BAD, GOOD))
        async with stopped.turn:
            for task in fleet.tasks[stopped]:
                task.cancel()
        await vault.ok(f"PUT agent/check/fail/service:{stopped.id}")
        await vault.until("health/state/critical")
        done = await release("rollback", "web")
        assert (done.status, running.values["a"]) == (0, 1)
        assert stopped.id in done.text.partition("Skipped")[2]


async def test_a_rollback_waits_for_an_instance_that_broke_after_the_rollout(vault, release):
    async with fleet_of(vault, FILES | PATIENT) as fleet:
        (program,) = await fleet.start(1)
        await fleet.result(await fleet.apply(FILES | PATIENT | BAD, GOOD))
        program.check = lambda _: False
        await vault.until("health/state/critical")
        async with asyncio.TaskGroup() as group:
            command = group.create_task(release("rollback", "web"))
            await until(lambda: program.values["a"] == 1)
            assert not (await asyncio.wait([command], timeout=0.5))[0]
            program.check = lambda _: True
        done = command.result()
        assert (done.status, "Skipped" in done.text) == (0, False)


@pytest.mark.parametrize("check_id", ["web-check", "_restart:web", ""])
async def test_an_instance_that_broke_or_restarts_or_hangs_must_go_back(vault, release, check_id):
    await release_badly(vault, FILES | HASTY, {"web/nginx.conf": "2"})
    await runs(vault, 2)
    if check_id:
        await fail(vault, check_id)
    done = await release("rollback", "web")
    assert (done.status, "Do not repeat" in done.text) == (4, True)
