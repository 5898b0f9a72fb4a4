"""An instance that reports an application takes part in its rollouts, under any service name."""

import pytest

from support.access.guarded import guarded_agent
from support.agents.programs import BAD, GOOD, LASTING, fleet_of
from support.inputs.release_api import APPLY, PLAN, apply, states
from support.timing.waiting import until
from support.upgrades.open_upgrade import founded_at

FILES = {"web/default.yaml": "a: 1"}
NEW = {"web/default.yaml": "a: 1\nnew: true"}
MAILER = {"Name": "mailer"}
EXCLUDING = {"registry.yaml": "rollout: {exclude: [Mailer]}"}


def dislikes_new(program):
    return "new" not in program.values


async def report(agent, service, app="web", node="n1", **fields):
    await agent.register(node, service)
    body = {"Instance": service, "Node": node, "Release": 1, **fields}
    await agent.ok(f"PUT appconfig/{app}/running", body=body)


async def listed(agent, app="web"):
    status = await agent.ok(f"GET release/status/{app}")
    return [(each["Service"], each["Node"]) for each in status["Instances"]]


async def test_a_value_that_breaks_only_the_workers_reaches_one_of_them(agent):
    blind = await agent.token(key="config/:write")
    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(2)
        workers = await fleet.start(2, service=MAILER, check=dislikes_new)
        number = await fleet.apply(NEW, BAD | LASTING, blind)
        ended = await fleet.result(number)
        assert (ended["State"], sum(it.has_seen("new") for it in workers)) == ("failed", 1)
        for path in "release/rollout/web", f"release/state/{number}":
            assert "the service mailer" in str(await agent.ok(f"GET {path}"))
            assert "mailer" not in str(await agent.ok(f"GET {path}", blind))
        assert "mailer" not in str(await agent.ok("GET release/status/web", blind))
        path = "GET release/applications?service=mailer"
        assert (len(await agent.ok(path)), await agent.ok(path, blind)) == (1, [])


async def test_a_good_value_reaches_all_workers(agent):
    async with fleet_of(agent, FILES) as fleet:
        workers = await fleet.start(2, service=MAILER)
        assert (await fleet.result(await fleet.apply(NEW, GOOD)))["State"] == "promoted"
        assert all("new" in each.values for each in workers)


async def test_only_the_instances_that_report_belong_to_the_application(agent):
    await apply(agent, FILES)
    await report(agent, "mailer")
    await agent.register("n2", "mailer")
    assert await listed(agent) == [("mailer", "n1")]
    (planned,) = (await agent.ok(PLAN, body={"Files": NEW}))["Applications"]
    assert sum(each["Count"] for each in planned["Steps"]) == 1


@pytest.mark.parametrize("owner", ["mailer", ""], ids=["its own", "its node's"])
async def test_a_check_of_a_worker_ends_a_blocking_read_of_the_status(agent, owner):
    async def index():
        return (await agent.send("GET release/status/web")).headers["X-Consul-Index"]

    await apply(agent, FILES)
    await report(agent, "mailer")
    await agent.register("n2", "mailer")
    indexes = [await index()]
    for node in "n2", "n1":  # only the worker on n1 has reported
        check = {"Name": "disk", "ServiceID": owner, "Status": "critical"}
        body = {"Node": node, "SkipNodeUpdate": True, "Check": check}
        await agent.ok("PUT catalog/register", body=body)
        indexes.append(await index())
    assert indexes[0] == indexes[1] != indexes[2]


async def test_a_worker_on_another_node_need_not_name_it(agent):
    await apply(agent, FILES)
    await report(agent, "mailer", Node=None)
    assert await listed(agent) == [("mailer", "n1")]


async def test_an_id_of_the_applications_own_service_comes_first(agent):
    await apply(agent, FILES)
    for node, name in ("n1", "web"), ("n2", "mailer"):
        await agent.register(node, "one", Service={"Service": name, "ID": "one"})
    await agent.ok("PUT appconfig/web/running", body={"Instance": "one", "Release": 1})
    assert await listed(agent) == [("web", "n1")]


async def test_the_manifest_excludes_another_teams_service(agent):
    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(1)
        (worker,) = await fleet.start(1, service=MAILER, check=dislikes_new)
        ended = await fleet.result(await fleet.apply(NEW | EXCLUDING, BAD))
        assert (ended["State"], ended["Taken"]) == ("promoted", 1)
        await until(lambda: "new" in worker.values)


@pytest.mark.parametrize(("jobs", "state"), [(1, "promoted"), (2, "unconfirmed")])
async def test_a_departure_counts_only_while_another_worker_could_be_lost(agent, jobs, state):
    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(1)
        programs = await fleet.start(jobs, service=MAILER, check=lambda _: None)
        number = await fleet.apply(NEW, BAD | {"Timeout": "1h" if jobs == 1 else "1s"})
        await until(lambda: any("new" in each.values for each in programs))
        await fleet.remove(next(each for each in programs if "new" in each.values))
        assert (await fleet.result(number))["State"] == state
        assert sum(each.has_seen("new") for each in programs) == 1


async def test_a_job_that_has_failed_and_ended_keeps_no_files_waiting(agent):
    async with fleet_of(agent, FILES) as fleet:
        await fleet.start(1)
        (job,) = await fleet.start(1, service=MAILER, check=dislikes_new)
        assert (await fleet.result(await fleet.apply(NEW, BAD | LASTING)))["State"] == "failed"
        await fleet.remove(job)
        number = await fleet.apply({"web/default.yaml": "a: 2"}, GOOD)
        assert (await agent.ok(f"GET release/rollout/web?release={number}"))["Held"] == ""
        assert (await fleet.result(number))["State"] == "promoted"


@pytest.mark.parametrize("path", ["kafka.yml", "application.yml"])
async def test_a_report_makes_an_application_of_a_spring_repository_known(agent, path):
    await apply(agent, {"orders.yml": "b: 1", path: "a: 1"})
    await report(agent, "orders", "kafka")
    changed = {"orders.yml": "b: 1", path: "a: 2"}
    assert states(await apply(agent, changed, Prune=True))["kafka"] == "running"
    assert states(await apply(agent, changed, Prune=True))["kafka"] == "running"


async def test_an_application_with_workers_is_not_removed_unasked(agent):
    await apply(agent, FILES)
    await report(agent, "mailer")
    assert await agent.status(APPLY, body={"Remove": "default"}) == 409


async def test_workers_join_at_the_finish_of_the_upgrade():
    with founded_at(7):
        async with guarded_agent() as agent:
            await apply(agent, FILES)
            await report(agent, "mailer")
            assert await listed(agent) == []
            assert states(await apply(agent, NEW)) == {"web": "applied"}
            refused = await agent.send(PLAN, body={"Files": NEW | EXCLUDING})
            assert (refused.status_code, "upgrade" in refused.text) == (400, True)
            await agent.ok("PUT operator/finish-upgrade?force")
            await agent.until("release/status/web", lambda it: it["Instances"])
            assert states(await apply(agent, FILES)) == {"web": "running"}
