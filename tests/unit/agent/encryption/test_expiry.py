"""Warnings of certificates that expire: which ones count, when, and where they appear."""

import asyncio
import shutil
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from registry.agent.encryption.expiry import ExpiryWarnings, read_certificates
from registry.agent.telemetry.metrics import Metrics
from registry.config.tls import issued_file
from registry.testing.in_process import InProcessAgent
from registry.values.encryption.certificate_expiry import DAY_S, announced_expiries
from registry.values.members import MemberStatus
from support.access.authorities import VERIFY, FileAuthority
from support.access.secure_agents import config_of, member
from support.agents.local_agent import running
from support.gossip.pool import client_member
from support.timing.manual_clock import ManualClock
from support.timing.waiting import until

DAY_MINUTES = 24 * 60


def days_left(keys: Mapping[str, Any]) -> dict[str, int]:
    found = [each.expiry for each in read_certificates(config_of(keys))]
    return {
        "ca" if each.is_authority else "own": round((each.at_s - time.time()) / DAY_S)
        for each in found
    }


def test_only_the_authorities_count_that_the_agent_depends_on(tmp_path: Path) -> None:
    old = FileAuthority(tmp_path / "old", days=5)
    new = FileAuthority(tmp_path / "new", days=900)
    both = tmp_path / "both.pem"
    both.write_text(old.file.read_text() + new.file.read_text())
    bundle = {"ca_file": str(both)}
    assert days_left(old.issue(minutes=99 * DAY_MINUTES) | bundle) == {"own": 99, "ca": 5}
    assert days_left(new.issue(minutes=99 * DAY_MINUTES) | bundle) == {"own": 99, "ca": 900}
    assert days_left(bundle) == {"ca": 900}
    assert days_left({"ca_path": str(old.file.parent)}) == {"ca": 5}


def test_an_authority_in_the_certificate_file_counts(tmp_path: Path) -> None:
    authority = FileAuthority(tmp_path, days=5)
    chain = Path(authority.issue(minutes=99 * DAY_MINUTES)["cert_file"])
    chain.write_text(chain.read_text() + authority.file.read_text())
    assert days_left({"cert_file": str(chain)}) == {"own": 99, "ca": 5}


def test_an_issued_certificate_warns_only_when_its_renewal_is_overdue(tmp_path: Path) -> None:
    config = config_of({"data_dir": str(tmp_path), "auto_encrypt": {"tls": True}})
    assert read_certificates(config) == []
    issued_file(config).parent.mkdir()
    shutil.copy(FileAuthority(tmp_path).issue(minutes=72 * 60)["cert_file"], issued_file(config))
    (found,) = read_certificates(config)
    assert (round(found.warning_s / 3600), "auto_encrypt" in found.remedy) == (18, True)


async def test_the_warning_begins_30_days_before_the_end_and_is_repeated(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    keys = FileAuthority(tmp_path, days=900).issue(minutes=40 * DAY_MINUTES) | {"node_name": "a"}
    clock = ManualClock(wall=time.time())
    announced = list[Mapping[str, str]]()
    config = config_of(keys)
    async with running(ExpiryWarnings(lambda: config, announced.append, Metrics(), clock)):
        await until(clock.pending)
        await clock.advance(9.9 * DAY_S)
        assert (caplog.messages, announced) == ([], [])
        await clock.advance(2 * DAY_S)
        assert [text.split(",")[0] for text in caplog.messages] == [
            "The certificate of a expires in 30 days",
            "The certificate of a expires in 29 days",
        ]
        await clock.advance(28.1 * DAY_S + 1)
        assert caplog.records[-1].levelname == "ERROR"
        assert "The certificate of a expired on " in caplog.messages[-1]
        assert caplog.messages[-1].endswith(f"reload the agent: file={keys['cert_file']}")
        assert len(caplog.messages) < 50
        assert [list(tags) for tags in announced] == [["cert_expires"]]


async def test_the_gauges_of_a_removed_certificate_do_not_stay(tmp_path: Path) -> None:
    config = config_of(FileAuthority(tmp_path).issue())
    metrics = Metrics()

    def shown() -> list[float]:
        return [each["Value"] for each in metrics.summary()["Gauges"] if ".tls." in each["Name"]]

    clock = ManualClock(wall=time.time())
    warnings = ExpiryWarnings(lambda: config, lambda tags: None, metrics, clock)
    async with running(warnings):
        await until(lambda: len(shown()) == 4)
        config = config_of({})
        warnings.reloaded()
        await until(lambda: not shown())


def test_invalid_tags_and_dead_members_announce_nothing() -> None:
    members = [client_member("a", cert_expires=text) for text in ("", "-1", "x", "9" * 12)]
    members.append(client_member("b", MemberStatus.FAILED, cert_expires="1"))
    assert announced_expiries(members) == []
    (latest,) = announced_expiries([client_member("a", ca_expires="9" * 11)])
    assert latest.describe(0).startswith("The CA certificate of a expires in ")


async def listed(agent: InProcessAgent, count: int) -> list[Any]:
    async with asyncio.timeout(60):
        while True:
            findings = (await agent.http.get("/v1/operator/findings", timeout=60)).json()
            found = [each for each in findings if each["Check"] == "certificates"]
            if len(found) == count:
                return found
            await asyncio.sleep(0.02)


async def test_other_agents_show_a_warning_until_a_reload_brings_a_new_certificate(
    tmp_path: Path,
) -> None:
    authority = FileAuthority(tmp_path, days=900)
    lasting = authority.issue(minutes=99 * DAY_MINUTES)
    ending = authority.issue("client.dc1.consul", minutes=10 * DAY_MINUTES)
    async with (
        member(tmp_path / "a", lasting | VERIFY | {"server": True, "bootstrap": True}, None) as a,
        member(tmp_path / "b", ending | VERIFY, a) as b,
    ):

        async def warnings() -> list[str]:
            answer = (await a.http.get("/v1/operator/ok-to-stop?node=b", timeout=60)).json()
            assert answer["OK"]
            return [text.split(",")[0] for text in answer["Warnings"]]

        def gauges() -> tuple[int, float]:
            found = b.node.resources.metrics.gauges()
            name = "consul.agent.tls.cert"
            return round(found[f"{name}.expiry", ()] / DAY_S), found[f"{name}.expiring", ()]

        (shown,) = await listed(a, 1)
        assert (shown["Node"], shown["Severity"], gauges()) == ("b", "warning", (10, 1))
        assert await warnings() == ["The certificate of b expires in 10 days"]
        for key in ("cert_file", "key_file"):
            shutil.copy(lasting[key], ending[key])
        assert (await b.http.put("/v1/agent/reload")).status_code == 200
        await listed(a, 0)
        assert (await warnings(), gauges()) == ([], (99, 0))


@pytest.mark.parametrize(
    ("expired", "reason"), [("a", "its certificate"), ("b", "the caller's certificate")]
)
async def test_an_expired_certificate_is_named_at_the_start_and_in_errors(
    expired: str, reason: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    authority = FileAuthority(tmp_path, days=900)
    files = {
        name: authority.issue(minutes=-1 if name == expired else 99 * DAY_MINUTES) for name in "ab"
    }
    server = {"server": True, "bootstrap": True}
    client = {"performance": {"rpc_hold_timeout": "100ms"}}
    async with (
        member(tmp_path / "a", files["a"] | VERIFY | server, None) as a,
        member(tmp_path / "b", files["b"] | VERIFY | client, a) as b,
    ):
        await until(lambda: "handshake with a server failed" in caplog.text)
        assert f"{reason} has expired" in (await b.http.put("/v1/kv/a")).text
        for agent in (a, b):
            await listed(agent, 1)
            answer = (await agent.http.get("/v1/operator/ok-to-stop?node=b", timeout=60)).json()
            assert not answer["OK"]
            assert answer["Reasons"][0].startswith(f"The certificate of {expired} expired on ")
        assert f"The certificate of {expired} expired on " in caplog.text


def test_the_listener_whose_certificate_ends_first_counts(tmp_path: Path) -> None:
    https = FileAuthority(tmp_path / "https", days=90).issue(minutes=3 * DAY_MINUTES)
    rpc = FileAuthority(tmp_path / "rpc", days=50).issue(minutes=40 * DAY_MINUTES)
    keys = {"tls": {"https": https, "internal_rpc": rpc}}
    assert days_left(keys | {"ports": {"https": 8501}}) == {"own": 3, "ca": 50}
    assert days_left(keys) == {"own": 40, "ca": 50}
