"""The answer of `ok-to-stop`: its rules, and what the leader finds out from the voters."""

import pytest
from msgspec.structs import replace

from registry.calls.cluster import (
    AutopilotCall,
    AutopilotReport,
    Readiness,
    ReadinessCall,
    ServerHealth,
)
from registry.errors import EngineUnavailable
from registry.raft.messages import EngineCondition
from registry.raft.shell.reports import LogStatus
from registry.server.cluster.readiness import judge, public_problem
from registry.values.findings import SERVERS, Finding
from support.agents.servers import cluster_of

DOWN = Readiness("does not answer")


def report_of(
    voters: str, *, engine: str = "raft", lagging: str = "", **readiness: Readiness
) -> AutopilotReport:
    """The leader is "a", and "x" has no vote."""
    servers = tuple(
        ServerHealth(
            id=name,
            name=name,
            address="",
            serf_status="alive",
            version="",
            leader=name == "a",
            last_contact_ms=0,
            last_term=1,
            last_index=1,
            healthy=name not in lagging,
            voter=name != "x",
            stable_since_ms=0,
        )
        for name in f"{voters}x"
    )
    found = dict.fromkeys(voters, Readiness()) | readiness
    return AutopilotReport(True, 0, servers, log=LogStatus(engine), readiness=found)


APART = {"b": Readiness(unreached=("c",)), "c": Readiness(unreached=("b",))}


@pytest.mark.parametrize(
    ("report", "node", "ok", "text"),
    [
        pytest.param(
            report_of("abc"), "b", True, "2 of 3 voters would be available", id="follower"
        ),
        pytest.param(report_of("abc"), "a", True, "a is the leader", id="leader"),
        pytest.param(report_of("a"), "a", False, "the only voter", id="alone"),
        pytest.param(report_of("ab"), "b", False, "writes need 2", id="two"),
        pytest.param(report_of("abc", c=DOWN), "b", False, "c does not answer", id="second"),
        pytest.param(report_of("abc", c=DOWN), "c", True, "2 of 3", id="the-dead-one"),
        pytest.param(report_of("abc", c=DOWN), "x", True, "x has no vote", id="non-voter"),
        pytest.param(report_of("abc", lagging="c"), "b", False, "c lags behind", id="lagging"),
        pytest.param(report_of("abcde", c=DOWN), "b", True, "c does not", id="second-of-five"),
        pytest.param(report_of("abcde", c=DOWN, d=DOWN), "b", False, "2 of 5", id="third-of-five"),
        pytest.param(report_of("abc", **APART), "a", False, "b cannot reach c", id="bridge"),
        pytest.param(report_of("abc", **APART), "b", True, "2 of 3", id="end-of-a-bridge"),
        pytest.param(report_of("abc", engine="etcd", c=DOWN), "a", True, "need 1", id="engine"),
        pytest.param(report_of("ab", engine="etcd", b=DOWN), "a", False, "0 of 2", id="last"),
    ],
)
def test_the_verdict(report: AutopilotReport, node: str, ok: bool, text: str) -> None:
    verdict = judge(report, next(each for each in report.servers if each.id == node))
    assert verdict.ok is ok
    assert text in " ".join(verdict.reasons + verdict.warnings)


@pytest.mark.parametrize(
    ("report", "node", "problem"),
    [
        pytest.param(report_of("abc", c=DOWN), "b", "", id="beside-a-dead-one"),
        pytest.param(report_of("abc", c=DOWN), "c", "does not answer", id="dead"),
        pytest.param(report_of("abc", lagging="c"), "c", "lags behind the leader", id="lagging"),
        pytest.param(report_of("abc"), "x", "has no vote", id="learner"),
        pytest.param(report_of("abc"), "y", "has no vote", id="not-added-yet"),
    ],
)
def test_a_server_is_ready_if_the_verdict_counts_it(
    report: AutopilotReport, node: str, problem: str
) -> None:
    assert public_problem(report, node) == problem


def test_a_probe_is_not_told_the_host_of_the_engine() -> None:
    report = report_of("ab", engine="etcd")
    b = replace(report.servers[1], condition=EngineCondition("db.internal refuses the password"))
    assert public_problem(replace(report, servers=(b,)), "b") == "cannot use the log engine"


def test_the_verdict_names_the_problems_and_warnings_of_the_engine() -> None:
    report = report_of("abc", engine="etcd")
    a, b, c, _ = report.servers
    b = replace(b, condition=EngineCondition("wrong password", ("No standby.",)))
    verdict = judge(replace(report, servers=(a, b, c)), a)
    assert verdict.warnings == ("b cannot use the log engine: wrong password.", "No standby.")
    assert not judge(replace(report, servers=(a, b)), a).ok


@pytest.mark.parametrize("engine", ["", "one"])
async def test_the_leader_finds_a_server_that_died_a_moment_ago(engine: str) -> None:
    async with cluster_of(3, engine=engine) as cluster:
        leader = await cluster.leader()
        dead = await cluster.follower()
        await cluster.kill(dead)
        found = (await leader.server.ask(AutopilotCall(with_readiness=True))).readiness
        assert found[dead.id] == DOWN
        assert found[leader.id] == Readiness(unreached=(dead.id,))


async def test_a_server_reports_why_it_is_not_ready() -> None:
    async with cluster_of(1) as cluster:
        only = await cluster.leader()

        async def error(index: int = 1) -> str:
            return (await only.server.ask(ReadinessCall(index))).error

        assert await error() == ""
        assert await error(index=1000) == "has not caught up with the log"
        only.driver.engine_health.failed(EngineUnavailable("etcd", "refused"))
        assert await error() == "cannot use the log engine"


@pytest.mark.parametrize(
    ("failing", "silent", "ok"),
    [("bc", "", False), ("b", "c", False), ("b", "", True), ("abc", "", True), ("", "bc", True)],
)
def test_the_only_voter_that_passes_a_check_must_stay(failing: str, silent: str, ok: bool) -> None:
    bad = Finding(check="secrets", severity="critical", text="", remedy="")
    findings = [replace(bad, node=each) for each in failing]
    findings += [replace(bad, node=each, check=SERVERS, severity="unknown") for each in silent]
    report = report_of("abc")
    assert judge(report, report.servers[0], findings).ok is ok
