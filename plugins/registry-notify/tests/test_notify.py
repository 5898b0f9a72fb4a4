"""What a real HTTP receiver gets from real agents."""

import asyncio
import itertools
import json
import logging
import random
import re
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
import registry_git
import registry_notify
import registry_vault
import requests
from registry_notify import follower
from registry_notify import sender as sender_module
from registry_notify.backlog import REFUSALS_MAX, Backlog
from registry_notify.messages import Message
from registry_notify.responses import recording
from registry_notify.settings import apprise_for

from registry.api_objects.reasons import SENTENCES, Reason
from registry.errors import ConfigError
from registry.plugin_api import Backoff
from registry.plugins import supervisor
from registry.testing import free_ports
from registry.testing.command_line import Stub, StubRequest
from registry.testing.process import AgentProcess
from support.access.guarded import ROOT, Guarded, guarded_agent, rules
from support.access.issuer import Issuer
from support.inputs import release_api
from support.leaks.cluster import new_key, write_keys
from support.platforms.git_host import git_host
from support.platforms.vault import running_vault
from support.timing.waiting import until

SECRET = "a secret of the tests"
KEY = "k3y-of-the-chat"
WAIT_S = 0.5
FINDINGS = "operator/findings"
EARLIER = "web is on its earlier configuration, because release"

# Apprise imports this module for its e-mails.
pytestmark = pytest.mark.filterwarnings("ignore:.imghdr. is deprecated")


class Chat:
    """Accepts messages while its status is 200."""

    def __init__(self, stub: Stub) -> None:
        self.stub = stub
        self.status = 200
        self.messages: list[dict[str, Any]] = []
        stub.answers[f"POST /{KEY}"] = self._receive

    def _receive(self, request: StubRequest) -> tuple[int, bytes]:
        if b"forbidden" in request.body:
            return 403, b""
        if (status := self.status) == 200:
            self.messages.append(json.loads(request.body))
        return status, b""

    def section(self, **more: object) -> dict[str, Any]:
        url = f"http://{self.stub.address}/{KEY}"
        return {"settings": {"notify": {"url": url, "secret": SECRET, "wait_s": WAIT_S, **more}}}

    async def texts(self, count: int) -> list[str]:
        await until(lambda: len(self.messages) >= count, f"{count} messages")
        return [each["Text"].removeprefix("dc1: ") for each in self.messages]

    async def texts_until_now(self, agent: Guarded) -> list[str]:
        """Messages come in order, so none that is due can follow the alarm of a new outage."""
        await put(agent, "last", "n9", "critical")
        await until(lambda: self.messages and self.messages[-1].get("Services") == ["last"])
        return (await self.texts(1))[:-1]


@pytest.fixture
def chat(monkeypatch: pytest.MonkeyPatch) -> Iterator[Chat]:
    monkeypatch.setattr(supervisor, "PAUSE_S_FIRST", 0.02)
    monkeypatch.setattr(supervisor, "PAUSE_S_MAX", 0.1)
    monkeypatch.setattr(sender_module, "RETRY", Backoff(0.02, 0.1))
    monkeypatch.setattr(follower, "PAUSE_S_MAX", 0.01)
    with Stub() as stub:
        yield Chat(stub)


def notifying(section: dict[str, Any], **more: Any) -> AbstractAsyncContextManager[Guarded]:
    return guarded_agent({"notify": registry_notify}, selection=section, **more)


@pytest.fixture
async def agent(chat: Chat) -> AsyncIterator[Guarded]:
    async with notifying(chat.section()) as agent:
        yield agent


async def put(agent: Guarded, service: str, node: str, *statuses: str) -> None:
    """Register an instance, and give its check these statuses in turn."""
    for status in ("passing", *statuses) if service == "last" else statuses:
        check = {"CheckID": service, "Name": "ready", "ServiceID": service, "Status": status}
        await agent.register(node, service, Check=check)


async def put_node(agent: Guarded, node: str, status: str, check_id: str = "alive") -> None:
    check = {"CheckID": check_id, "Name": check_id, "Status": status}
    await agent.ok(
        "PUT catalog/register", body={"Node": node, "Address": "10.0.0.1", "Check": check}
    )


async def remove(agent: Guarded, service: str, node: str) -> None:
    await agent.ok("PUT catalog/deregister", body={"Node": node, "ServiceID": service})


def is_genuine(request: StubRequest) -> bool:
    """Verify a request with the code in the README."""
    (code,) = re.findall(
        r"(?s)```python\n(.*?)```", (Path(__file__).parents[1] / "README.md").read_text()
    )
    names: dict[str, Any] = {}
    exec(code, names)
    return bool(names["is_genuine"](SECRET.encode(), request.headers, request.body))


@pytest.mark.parametrize("seed", range(2))
async def test_a_generated_incident_is_one_alarm_and_one_recovery(chat: Chat, seed: int) -> None:
    """All instances of payments fail and flap, while web is deployed again and again."""
    rng = random.Random(seed)
    nodes = [f"n{number}" for number in range(rng.randint(2, 4))]
    async with notifying(chat.section(wait_s=1)) as agent:
        for node in nodes:
            await put(agent, "payments", node, "passing")
            await put(agent, "web", node, "passing")
        for node in rng.sample(nodes, len(nodes)):
            await put(agent, "payments", node, "critical")

        async def stir() -> None:
            await put(agent, "payments", rng.choice(nodes), "passing", "critical")
            await remove(agent, "web", node := rng.choice(nodes))
            await put(agent, "web", node, "critical", "passing")

        async with asyncio.timeout(30):
            while not chat.messages:
                await stir()
                await asyncio.sleep(0.1)
        for _ in range(rng.randint(10, 20)):
            await stir()
        for node in nodes:
            await put(agent, "payments", node, "passing")
        await chat.texts(2)
        down, back = await chat.texts_until_now(agent)
    assert re.fullmatch(r'payments is down: "ready" fails on n\d', down)
    assert back == "payments is back"
    assert chat.messages[1]["Alarm"] == chat.messages[0]["ID"]
    assert all(map(is_genuine, chat.stub.requests))


async def test_a_dead_node_is_one_message(chat: Chat, agent: Guarded) -> None:
    for service, node in (("cart", "n1"), ("search", "n1"), ("web", "n1"), ("web", "n2")):
        await put(agent, service, node, "passing")
    await put_node(agent, "n1", "critical")
    assert await chat.texts(1) == ['cart and search are down: "alive" fails on n1']
    await put_node(agent, "n2", "critical")
    assert (await chat.texts(2))[1] == 'web is down: "alive" fails on n2'
    await put_node(agent, "n1", "passing")
    await chat.texts(4)
    assert (await chat.texts_until_now(agent))[2:] == ["cart and search are back", "web is back"]


async def test_planned_work_is_silent(chat: Chat, agent: Guarded) -> None:
    await put(agent, "repaired", "n1", "passing")
    await put_node(agent, "n1", "critical", "_node_maintenance")
    await put(agent, "repaired", "n1", "critical")
    for node in ("n2", "n3"):
        await put(agent, "scaled-in", node, "passing")
    await put_node(agent, "n3", "critical")
    await put(agent, "retired", "n2", "passing", "critical")
    await remove(agent, "retired", "n2")
    await put(agent, "deployed", "n2", "passing")
    await remove(agent, "deployed", "n2")
    await put(agent, "deployed", "n4", "critical")
    assert await chat.texts_until_now(agent) == []


async def test_a_start_that_never_ends_is_an_alarm_until_the_instance_goes(chat: Chat) -> None:
    async with notifying(chat.section(start_s=WAIT_S)) as agent:
        await put(agent, "web", "n1", "critical")
        await chat.texts(1)
        await remove(agent, "web", "n1")
        assert (await chat.texts(2))[1] == "the alarm is closed, but web is not in service"


async def test_releases_that_wait_or_are_rolled_back(chat: Chat, agent: Guarded) -> None:
    await put(agent, "web", "n1", "passing", "critical")
    await chat.texts(1)  # so the plugin follows the timeline by now
    for value in (1, 2):
        files = {"registry.yaml": "rollout: {approval: true}", "web/default.yaml": f"a: {value}"}
        await agent.ok("PUT release/apply", body={"Files": files})
    await agent.ok("PUT release/apply", body={"Rollback": {"Application": "web", "Release": 2}})
    _, _, waiting, rolled_back = await chat.texts_until_now(agent)
    assert waiting.startswith(f"{EARLIER} 2 waits for approval")
    assert rolled_back.startswith(f"{EARLIER} 2 was rejected")


async def test_each_change_can_be_told_with_its_author(chat: Chat) -> None:
    async with notifying(chat.section(changes=True)) as agent:
        await put(agent, "db", "n1", "passing", "critical")
        await chat.texts(1)  # so the plugin follows the timeline by now
        ann = (await agent.issue(rules(key="config/:write"), Description="Ann")).secret
        files = {"web/default.yaml": "a: 1", "job/default.yaml": "a: 1"}
        await release_api.apply(agent, files, ann, Commit="abcd", CommitAuthor="Ada")
        await agent.ok(release_api.APPLY, ann, release_api.setting("a", "2") | {"Message": "Night"})
        assert (await chat.texts(3))[1:] == [
            "release 1 (commit abcd by Ada) was made by Ann",
            "release 2 of web was made by Ann: Night. a is changed",
        ]


async def test_a_login_is_told_by_its_name_and_subject(chat: Chat) -> None:
    issuer = Issuer()
    async with notifying(chat.section(changes=True)) as agent:
        await put(agent, "db", "n1", "passing", "critical")
        await chat.texts(1)
        method = {"Name": "sso", "Type": "jwt", "TokenNameFormat": "Ms ${value.name}"}
        await agent.ok("PUT acl/auth-method", body=method | {"Config": issuer.config})
        rule = {"AuthMethod": "sso", "BindType": "policy", "BindName": "global-management"}
        await agent.ok("PUT acl/binding-rule", body=rule)
        login = {"AuthMethod": "sso", "BearerToken": issuer.token("ann"), "Meta": {"user": "bob"}}
        ann = (await agent.ok("POST acl/login", "", login))["SecretID"]
        await release_api.apply(agent, {"web/default.yaml": "a: 1"}, ann)
        assert (await chat.texts(2))[1] == "release 1 of web was made by Ms ann (ann)"


@pytest.mark.slow
async def test_a_failed_rotation_names_vault_and_the_version(chat: Chat, tmp_path: Path) -> None:
    async def reject(number: int) -> None:
        await agent.until("release/rollout/web", lambda it: it["Release"] == number and it["Taken"])
        report = {"Instance": "web", "Node": "n1", "Release": 1, "Rejected": number, "Error": "no"}
        await agent.ok("PUT appconfig/web/running", body=report)
        await agent.until("release/rollout/web", lambda it: not it["Phase"])

    with running_vault(tmp_path) as vault:
        section = chat.section()
        path = {"path": "web", "application": "web", "token": ROOT}
        section["settings"]["vault"] = vault.settings(path)
        plugins = {"notify": registry_notify, "vault": registry_vault}
        secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
        async with guarded_agent(plugins, selection=section, secrets=secrets) as agent:
            await chat.texts_until_now(agent)  # so the plugin follows the timeline by now
            files = {"web/default.yaml": "a: 1", "registry.yaml": "rollout: {grace: 1ms}"}
            await release_api.apply(agent, files)
            await release_api.follow(agent, "web")
            vault.put("web", {"pin": "hunter2"})
            await reject(2)

            vault.put("web", {"pin": "hunter3"})
            await agent.until("release/rollout/web", lambda it: it["Release"] == 3)
            await agent.ok(release_api.APPLY, body=release_api.setting("a", "2") | {"Now": True})
            await reject(5)  # the rotation goes on under this number

            await agent.ok(release_api.APPLY, body=release_api.setting("pin", "4", Secret=True))
            await reject(6)
            _, alone, overtaken, by_hand = await chat.texts(4)
    assert re.match(rf"{EARLIER} 2 failed .* plugin vault .*secret/web v1\b.* on n1", alone)
    assert re.match(rf"{EARLIER} 5 failed .* plugin vault .*secret/web v2\b", overtaken)
    assert "The setting pin (release 2) is part of it" in alone
    assert "vault" not in by_hand
    assert "hunter" not in str(chat.messages)


@pytest.mark.slow
async def test_the_author_reads_why_a_commit_is_not_served(chat: Chat, tmp_path: Path) -> None:
    web = "web/default.yaml"
    with git_host(tmp_path / "git") as host:
        section = chat.section(wait_s=3600)
        section["settings"]["git"] = host.settings(token=ROOT, name="shop")
        host.push({web: "a: 1", "registry.yaml": "rollout: {grace: 1s}"})
        plugins = {"notify": registry_notify, "git": registry_git}
        async with guarded_agent(plugins, selection=section) as agent:
            await agent.until("release/commits")
            broken = host.push({web: "a:\n\tb: 2"})
            await chat.texts(1)
            assert await agent.run_command(ROOT, "status") == 0

            regretted = host.push({web: "a: 2"})
            await agent.until("appconfig/web", lambda it: it == {"a": 2})
            await agent.ok("PUT release/apply", body={"Rollback": {"Application": "web"}})
            revert = host.push({web: "a: 1"})
            await agent.until("release/commits", lambda it: it[0]["Commit"] == revert)
            await agent.ok(release_api.APPLY, body=release_api.resume())

            await put(agent, "web", "n1", "passing")
            fatal = host.push({web: "a: 3"})
            await agent.until("release/commits", lambda it: it[0]["Commit"] == fatal)
            await put(agent, "web", "n1", "critical")
            await chat.texts(3)

            await agent.ok("PUT release/apply", body={"Repository": "shop", "Files": {web: "a: 0"}})
            texts = await chat.texts(4)
    expected = [
        f"commit {broken[:8]} of shop by Ada .* is not served to web: {web}: .*line 2",
        f"{EARLIER} 3 .commit {regretted[:8]} by Ada .* was rolled back",
        f"{EARLIER} 6 .commit {fatal[:8]} by Ada .* failed .* web on n1 is affected",
        f"commit {fatal[:8]} .* release 7 has files that were applied by hand",
    ]
    for pattern, text in zip(expected, texts, strict=True):
        assert re.match(pattern, text)


async def test_waiting_files_and_their_resume_are_told(chat: Chat, agent: Guarded) -> None:
    async def apply(price: int) -> None:
        await release_api.apply(agent, {"web/default.yaml": f"price: {price}"}, Only=["web"])

    await chat.texts_until_now(agent)  # so the plugin follows the timeline by now
    for price in (10, 1):
        await apply(price)
    await agent.ok(release_api.APPLY, body=release_api.rollback() | {"Message": "too cheap"})
    await apply(10)  # a revert is no news
    await agent.ok(release_api.APPLY, body=release_api.resume())
    await apply(1)
    await agent.ok(release_api.APPLY, body=release_api.rollback())
    await apply(11)
    await agent.ok(release_api.APPLY, body=release_api.resume())
    _, first, second, held, resumed = await chat.texts(5)
    assert re.match(f"{EARLIER} 2 was rolled back by [^.]+: too cheap[.] ", first)
    assert second.startswith(f"{EARLIER} 5 was rolled back")
    assert re.match("release 7 of web is not served: .* `registry release resume web`", held)
    assert resumed.startswith("release 8 of web was resumed by")


async def test_nobody_is_told_to_revert_a_failed_correction(chat: Chat, agent: Guarded) -> None:
    await chat.texts_until_now(agent)  # so the plugin follows the timeline by now
    for price in (10, 1):
        await release_api.apply(agent, {"web/default.yaml": f"price: {price}"})
    await agent.ok(release_api.APPLY, body=release_api.rollback())
    await release_api.follow(agent, "web")
    await release_api.apply(agent, {"web/default.yaml": "price: 11"})
    await agent.ok(release_api.APPLY, body=release_api.resume())
    await agent.until("release/rollout/web", lambda it: it["Release"] == 5 and it["Taken"])
    report = {"Instance": "web", "Node": "n1", "Release": 3, "Rejected": 5, "Error": "no"}
    await agent.ok("PUT appconfig/web/running", body=report)
    await until(lambda: " 5 failed" in chat.messages[-1]["Text"])
    failed = chat.messages[-1]["Text"]
    assert ("Its files are held" in failed, "or revert it" in failed) == (True, False)


async def test_a_message_names_the_overrides_that_went_back(chat: Chat, agent: Guarded) -> None:
    await release_api.apply(agent, {"web/default.yaml": "a: 1"})
    await release_api.follow(agent, "web")
    await release_api.apply(agent, {"web/default.yaml": "a: 2"})
    for body in (release_api.setting("b", "5"), release_api.rollback()):
        await agent.ok(release_api.APPLY, body=body)
    assert await chat.texts(1) == [
        f"{EARLIER} 3 was rolled back. The override b (release 3) is part of it. "
        "Its files are held: correct or revert the change, and then resume the application. "
        "`registry release status web` shows the next step"
    ]


async def test_a_receiver_that_is_down_gets_a_bounded_backlog(
    chat: Chat, agent: Guarded, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(follower, "OUTBOX_MAX", 2)
    caplog.set_level(logging.DEBUG, "registry")
    chat.status = 503
    for service in "abc":
        await put(agent, service, "n1", "passing", "critical")
    # The retries pause for 50 ms at least, so all three alarms are due by then.
    await until(lambda: len(chat.stub.requests) > 15)
    for service in "abc":
        await put(agent, service, "n1", "passing")
    shown = json.dumps(agent.agent.report("notify")) + caplog.text
    shown += json.dumps(await agent.ok("GET agent/self"))
    assert "the receiver answered 503" in shown
    assert KEY not in shown
    assert SECRET not in shown
    chat.status = 200
    await chat.texts(4)
    texts = [text.partition(":")[0] for text in await chat.texts_until_now(agent)]
    assert texts == ["a is down", "b is down", "a is back", "b is back"]


async def test_a_refused_message_does_not_hold_up_the_next(chat: Chat, agent: Guarded) -> None:
    chat.status = 400
    await put(agent, "web", "n1", "passing", "critical")
    await until(lambda: chat.stub.requests)
    await put(agent, "web", "n1", "passing")
    await until(lambda: b"web is back" in chat.stub.requests[-1].body)
    chat.status = 200
    await until(lambda: chat.messages)
    assert re.findall(r"web is (\w+)", str(chat.messages)) == ["back"]


@pytest.mark.parametrize("is_signed", [True, False])
async def test_messages_pass_those_that_the_chat_never_accepts(chat: Chat, is_signed: bool) -> None:
    section = chat.section(wait_s=0.05)
    if not is_signed:
        section["settings"]["notify"] = {"url": f"json://{chat.stub.address}/{KEY}", "wait_s": 0.05}
    async with notifying(section) as agent:
        for service in ("forbidden-1", "forbidden-2", "web"):
            await put(agent, service, "n1", "passing", "critical")
        await until(lambda: chat.messages)
        await put(agent, "web", "n1", "passing")
        await until(lambda: len(chat.messages) == 2)
        assert re.findall(r"web is (\w+)", str(chat.messages)) == ["down", "back"]
        await agent.until(FINDINGS, lambda it: "plugin notify" not in str(it))


@pytest.mark.parametrize("status", [400, 403, 503])
async def test_status_shows_the_last_attempt(chat: Chat, status: int) -> None:
    chat.status = status
    async with notifying(chat.section(wait_s=0.05)) as agent:
        await put(agent, "web", "n1", "passing", "critical")
        await agent.until(FINDINGS, lambda it: f"notify (the receiver answered {status}" in str(it))
        chat.status = 200
        await agent.until(FINDINGS, lambda it: "plugin notify" not in str(it))


@pytest.mark.parametrize("is_signed", [True, False])
async def test_a_rate_limit_is_waited_for_and_drops_nothing(chat: Chat, is_signed: bool) -> None:
    times_s = []

    def limit_the_first_alarm(request: StubRequest) -> tuple[int, bytes]:
        if b"first is down" in request.body and len(times_s) <= 2 * REFUSALS_MAX:
            times_s.append(time.monotonic())
            return 429, b""
        chat.messages.append(json.loads(request.body))
        return 200, b""

    chat.stub.answers[f"POST /{KEY}"] = limit_the_first_alarm
    chat.stub.headers["Retry-After"] = "0.15"  # longer than any pause of `RETRY`
    section = chat.section(wait_s=0.05)
    if not is_signed:
        section["settings"]["notify"] = {"url": f"json://{chat.stub.address}/{KEY}", "wait_s": 0.05}
    async with notifying(section) as agent:
        await put(agent, "first", "n1", "passing", "critical")
        await until(lambda: times_s)
        await put(agent, "second", "n1", "passing", "critical")
        await until(lambda: len(chat.messages) == 2)
    assert re.findall(r"(\w+) is down", str(chat.messages)) == ["first", "second"]
    assert min(later - earlier for earlier, later in itertools.pairwise(times_s)) >= 0.14


@pytest.mark.parametrize("scheme", ["json", "form", "gotify", "mmost"])
def test_only_the_responses_of_apprise_are_recorded(chat: Chat, scheme: str) -> None:
    sender = apprise_for(f"{scheme}://{chat.stub.address}/token")
    with recording() as responses:
        assert not sender.notify("text")
        requests.get(f"http://{chat.stub.address}/of-another-plugin", timeout=60)
    assert len(responses) == 1
    assert requests.Session.send.__module__ == "requests.sessions"


def test_retry_after_is_seconds_or_a_date_and_has_a_limit() -> None:
    future, past = "Fri, 01 Jan 2999 00:00:00 GMT", "Sun, 06 Nov 1994 08:49:37 GMT"
    pauses_s = {"30": 30, "inf": 3600, future: 3600, past: 0, "-1": 0, "nan": 0, "soon": 0, "": 0}
    assert {text: sender_module.Response(429, text).pause_s for text in pauses_s} == pauses_s


@pytest.mark.essential
def test_an_outage_that_ends_between_two_attempts_loses_nothing() -> None:
    common: dict[str, Any] = {"time_ms": 0, "datacenter": "dc1", "text": "", "services": ("web",)}
    alarm = Message(id="a", event="down", **common)
    recovery = Message(id="b", event="back", **common)
    backlog = Backlog(0)
    backlog.update({1: alarm, 2: recovery})
    for _ in range(10 * REFUSALS_MAX):
        for each in backlog.due():
            backlog.note_refused(each, is_final=False)
    accepted = []
    while due := backlog.due():
        accepted.append(due[-1].message)
        backlog.note_accepted(due[-1])
    assert (accepted, backlog.sent) == ([recovery, alarm, recovery], 2)


async def test_apprise_sends_the_text_and_retries(
    chat: Chat, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "apprise")
    chat.status = 503
    section = {"settings": {"notify": {"url": f"json://{chat.stub.address}/{KEY}", "wait_s": 0.1}}}
    async with notifying(section) as agent:
        await put(agent, "@all", "n1", "passing", "critical")
        await until(lambda: "the receiver answered 503" in caplog.text)
        await agent.until(FINDINGS, lambda it: "notify (the receiver answered 503)" in str(it))
        assert KEY not in str(agent.agent.report("notify")) + caplog.text
        chat.status = 200
        await until(lambda: chat.messages)
    text = 'dc1: @\u200ball is down: "ready" fails on n1'
    assert [(each["type"], each["message"]) for each in chat.messages] == [("failure", text)]


async def test_apprise_names_no_status_without_an_answer() -> None:
    url = f"json://127.0.0.1:{free_ports(1)[0]}/{KEY}"
    async with notifying({"settings": {"notify": {"url": url, "wait_s": 0.05}}}) as agent:
        await put(agent, "web", "n1", "passing", "critical")
        await until(lambda: "Apprise could not send" in str(agent.agent.report("notify")))


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"url": f"slak://{KEY}"}, "one URL that Apprise knows"),
        ({"url": f"https://example.net/{KEY}"}, "for signed JSON, set a secret too"),
        ({"url": f"slack://{KEY}", "secret": SECRET}, "url must be http"),
        ({"url": f"http://h:port/{KEY}", "secret": SECRET}, "url must be http"),
        ({"url": "http://h/", "secret": "short"}, "length >= 16"),
        ({"url": "json://h/", "wait_s": 0}, "wait_s"),
    ],
)
async def test_bad_settings_stop_the_start(settings: dict[str, Any], reason: str) -> None:
    with pytest.raises(ConfigError, match=reason) as caught:
        async with notifying({"settings": {"notify": settings}}):
            pass
    assert KEY not in str(caught.value)
    assert "\n" not in str(caught.value)


@pytest.mark.essential
@pytest.mark.slow
async def test_a_new_leader_repeats_and_loses_nothing(chat: Chat, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:

        async def server(name: str, flag: str) -> Guarded:
            more = {"arguments": ("-server", flag), "data_dir": tmp_path / name, "node_name": name}
            return await stack.enter_async_context(notifying(chat.section(), **more))

        first = await server("a", "-bootstrap")
        await until(first.is_ready)
        second = await server("b", f"-retry-join=127.0.0.1:{first.ports.serf_lan}")
        await first.until(
            "operator/raft/configuration", lambda it: sum(s["Voter"] for s in it["Servers"]) == 2
        )
        await put(first, "sent", "n1", "passing", "critical")
        await chat.texts(1)
        chat.status = 503
        await put(first, "unsent", "n1", "passing", "critical")
        await until(lambda: len(chat.stub.requests) > 1)
        await put(first, "starting", "n1", "critical")
        await first.ok("POST operator/raft/transfer-leader")
        await second.until("status/leader", lambda it: it.endswith(f":{second.ports.server}"))
        chat.status = 200
        for service in ("sent", "unsent"):
            await put(second, service, "n1", "passing")
        await chat.texts(4)
        texts = [text.partition(":")[0] for text in await chat.texts_until_now(second)]
    assert texts == ["sent is down", "unsent is down", "sent is back", "unsent is back"]


@pytest.mark.slow
async def test_an_announced_restart_is_silent(chat: Chat, tmp_path: Path) -> None:
    async with notifying(chat.section(), acl={}, node_name="server") as agent:
        client = AgentProcess(
            tmp_path, arguments=(f"-retry-join=127.0.0.1:{agent.ports.serf_lan}",)
        )
        client.write_config("web.json", {"services": [{"name": "web"}]})
        try:
            client.start(wait=False)
            await agent.until("health/service/web?passing")
            await asyncio.to_thread(client.stop_for_restart)
            assert await chat.texts_until_now(agent) == []
            assert await agent.ok("GET health/service/web?passing")
        finally:
            client.kill()


async def test_a_restart_raises_an_alarm_only_if_another_check_fails(
    agent: Guarded, chat: Chat
) -> None:
    for service, status in (("restarting", "passing"), ("broken", "critical")):
        await put(agent, service, "n1", "passing")
        check = {"CheckID": f"_restart:{service}", "ServiceID": service, "Status": "critical"}
        await agent.register("n1", service, Check=check)
        await put(agent, service, "n1", status)
    await chat.texts(1)
    (text,) = await chat.texts_until_now(agent)
    assert "broken" in text
    assert "restarting" not in text


async def release_story(agent: Guarded, app: str, message: str) -> list[object]:
    """Make each kind of release with this message. Return all states and exit statuses."""
    numbers = []
    seen = list[object]()

    async def send(body: dict[str, Any]) -> None:
        answer = await agent.ok(release_api.APPLY, body=body | {"Message": message})
        seen.append([*release_api.states(answer).values(), *release_api.stops(answer).values()])
        numbers.append(answer["Number"])

    def files(price: int) -> dict[str, Any]:
        return {"Files": {f"{app}/default.yaml": f"price: {price}"}, "Repository": app}

    await send(files(1))
    await release_api.follow(agent, app)
    await send(files(2))
    await send(release_api.rollback(app) | {"Now": True})  # ends the rollout
    await send(files(1) | {"Only": [app]})  # the files are served already
    await send(release_api.resume(app))  # only ends the hold
    await send(files(3) | {"Now": True})
    await send(release_api.rollback(app) | {"Now": True})  # makes a release
    await send(files(4) | {"Only": [app]})  # the files wait
    await send(release_api.resume(app))
    await agent.ok(f"PUT release/promote/{app}?{urlencode({'reason': message})}")
    for number in filter(None, numbers):
        seen.append(release_api.states(await agent.ok(f"GET release/state/{number}"))[app])
        seen.append(await agent.run_command(ROOT, "release wait", str(number)))
    timeline = await agent.ok(f"GET timeline?kind=release&prefix=config/{app}/")
    # The leader may or may not have begun a step before the rollout ended.
    return [*seen, [each["Action"] for each in timeline["Entries"] if each["Action"] != "step"]]


@pytest.mark.slow
async def test_no_message_changes_a_state_an_event_or_an_exit_status(chat: Chat) -> None:
    reasons = [Reason(cause, "7") for cause in SENTENCES]
    sentences = {each.text("web") for each in reasons}
    sentences |= {"it was rolled back", "db is down; later run `registry release resume web`"}
    messages = {f"app{at}": text for at, text in enumerate(["a message", *sorted(sentences)])}
    async with notifying(chat.section()) as agent:
        await chat.texts_until_now(agent)  # so the plugin follows the timeline by now
        stories = {app: await release_story(agent, app, it) for app, it in messages.items()}
        # Messages come in order, and the last one of a story is about its `resume`.
        last = list(messages)[-1], "changed"
        await until(lambda: last in ((it.get("Application"), it["Event"]) for it in chat.messages))
    for app, message in messages.items():
        events = [each["Event"] for each in chat.messages if each.get("Application") == app]
        assert events == ["rolled-back", "rolled-back", "stopped", "changed"], message
        assert stories[app] == stories["app0"], message
