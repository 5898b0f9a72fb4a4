"""The plugin with one agent and a real git host. `tests/plugins/test_git.py` has a cluster."""

import asyncio
import hmac
import json
import os
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

# Import the package from the source tree, so that the tests need no installation.
sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import registry_git
from registry_git import follower, git
from registry_git.settings import Repository, Settings

from registry.testing.ports import free_ports
from registry.testing.process import wait_until
from support.access.authorities import FileAuthority
from support.access.guarded import ROOT, Guarded, guarded_agent, rules
from support.inputs import release_api
from support.leaks.cluster import new_key, write_keys
from support.platforms.client_packages import need
from support.platforms.git_host import PASSWORD, GitHost, git_host
from support.timing.waiting import until

WEB = "web/default.yaml"
ON_ANNOUNCEMENT = {"interval_s": 3600, "webhook_secret": "hook"}


@pytest.fixture
def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[GitHost]:
    monkeypatch.setattr(follower, "PAUSE_S", 0.01)
    with git_host(tmp_path / "git") as running:
        yield running


@asynccontextmanager
async def agent_for(host: GitHost, **more: object) -> AsyncIterator[Guarded]:
    """An agent that looks at its start, and then only after `announce`."""
    settings = host.settings(**{**ON_ANNOUNCEMENT, "token": ROOT, **more})
    selection = {"settings": {"git": settings}}
    async with guarded_agent({"git": registry_git}, selection=selection) as agent:
        yield agent


@asynccontextmanager
async def agent_with_release(host: GitHost, **more: object) -> AsyncIterator[Guarded]:
    first = host.push({WEB: "pool: 1"})
    async with agent_for(host, **more) as agent:
        await agent.until("release/list", lambda it: it and it[0]["Commit"] == first)
        yield agent


async def announce(agent: Guarded, headers: dict[str, Any] | None = None) -> int:
    headers = {"X-Gitlab-Token": "hook"} if headers is None else headers
    answer = await agent.agent.http.post("/v1/git/webhook", content=b"{}", headers=headers)
    return answer.status_code


async def released(agent: Guarded, commit: str) -> Any:
    await announce(agent)
    found = await agent.until("release/list", lambda it: it and it[0]["Commit"] == commit)
    return found[0]


async def problem(agent: Guarded, words: str) -> str:
    """Wait until the plugin's findings have these words, or with "" until it has none."""

    def texts(found: Any) -> str:
        return " ".join(each["Text"] for each in found if each["Check"] == "git-releases")

    await announce(agent)
    found = await agent.until(
        "operator/findings", lambda it: words in texts(it) if words else not texts(it)
    )
    return texts(found)


async def news(agent: Guarded, words: str) -> str:
    """Wait until the heads' results have these words, or with "" until all heads are served."""

    def texts(found: Any) -> str:
        return " ".join(
            f"is {each['State']} for {each['Application'] or 'all'}: {each['Reason']}"
            for head in found
            for each in head["Applications"]
            if each["State"] != "served"
        )

    await announce(agent)
    return texts(
        await agent.until(
            "release/commits", lambda it: words in texts(it) if words else not texts(it)
        )
    )


async def waited(agent: Guarded, commit: str, *flags: str, token: str = ROOT) -> int:
    await announce(agent)
    return await agent.run_command(
        token, "release wait", f"-commit={commit}", "-timeout=1m", *flags
    )


async def complete_a_look(agent: Guarded, host: GitHost) -> None:
    """Wait until a look has ended. A look asks the host once, and again if it fetches a commit."""
    for _ in range(3):
        looked = host.listings
        await announce(agent)
        await until(lambda looked=looked: host.listings > looked)


def follow(agent: Guarded, host: GitHost, **tokens: str) -> None:
    """Make each of these folders a repository with its token, by a reload."""
    repositories = [
        host.settings(path=path, token=token, **ON_ANNOUNCEMENT)["repositories"][0]
        for path, token in tokens.items()
    ]
    section = {"plugins": {"settings": {"git": {"repositories": repositories}}}}
    agent.agent.write_config("zz-git.json", section)


def push_nested(host: GitHost, content: str, names: list[str], levels: int) -> None:
    """Commit a tree in which each folder has these names, and each file this content."""
    entry = f"100644 blob {host.git('hash-object', '-w', '--stdin', stdin=content)}"
    for _ in range(levels):
        tree = host.git("mktree", stdin="".join(f"{entry}\t{name}\n" for name in names))
        entry = f"040000 tree {tree}"
    host.force_push(host.git("commit-tree", "-m", "Nested", tree))


async def fetch(host: GitHost, **more: object) -> Any:
    (repository,) = msgspec.convert(host.settings(**more), Settings).repositories
    return (await git.fetch(repository, host.bare.parent))[1]


async def test_a_commit_is_the_same_release_as_apply_of_its_checkout(host: GitHost) -> None:
    files: dict[str, str | Path] = {
        ".gitignore": "prod.yaml",
        "other/jobs/default.yaml": "a: 1",
        "config/registry.yaml": "ignore: [web/video.bin, web/outside]",
        "config/web/default.yaml": "pool: 1",
        "config/web/prod.yaml": "pool: 2",
        "config/web/staging.yaml": Path("prod.yaml"),
        "config/web/nginx.conf": "listen 80;\n",
        "config/web/video.bin": "0" * (9 << 20),
        "config/web/outside": Path("/etc/passwd"),
        "config/jobs": Path("../other/jobs"),
    }
    commit = host.push(files, "First release\n\nWith a body.")
    async with agent_for(host, path="config/") as agent:
        (release,) = await agent.until("release/list")
        assert release["Repository"] == "127.0.0.1/shop/config"
        assert (release["Commit"], release["Message"]) == (commit, "First release")
        assert release["CommitAuthor"] == "Ada <ada@example.com>"
        stored = (await agent.ok("GET release/info/1"))["Files"]
        assert stored["web/nginx.conf"] == "listen 80;\n"
        assert stored["web/staging.yaml"] == "pool: 2"
        assert await agent.run_command(ROOT, "release plan", str(host.clone / "config")) == 0


async def test_a_broken_commit_is_shown_until_it_is_corrected(
    host: GitHost, capsys: pytest.CaptureFixture[str]
) -> None:
    async with agent_with_release(host) as agent:
        host.push({WEB: "pool: 2\nhosts: @"})
        assert "line 2" in await news(agent, "is stopped for web: web/default.yaml")
        await complete_a_look(agent, host)
        assert "git-releases" not in str(await agent.ok("GET operator/findings"))
        host.push({WEB: "pool: 2", "registry.yaml": "layout: folders\nignore: @"})
        assert "line 2" in (text := await news(agent, "registry.yaml"))
        await agent.run_command(ROOT, "release status")
        assert text.partition(": ")[2] in capsys.readouterr().out
        assert await agent.ok("GET appconfig/web") == {"pool": 1}
        await released(agent, host.push({"registry.yaml": "layout: folders"}))
        await news(agent, "")
        assert await agent.ok("GET appconfig/web") == {"pool": 2}


async def test_the_author_of_a_commit_sees_the_warnings_about_its_files(
    host: GitHost, capsys: pytest.CaptureFixture[str]
) -> None:
    commit = host.push({WEB: "pin: '{cipher}00ff'", "jobs/default.yaml": "a: 1"})
    async with agent_for(host) as agent:
        assert await waited(agent, commit) == 0
        await agent.run_command(ROOT, "release status")
        assert capsys.readouterr().err.count(f"Warning: {WEB}: the encrypted text of pin") == 2
        jobs = await agent.token(key="config/jobs/:read")
        assert (await agent.ok("GET release/commits", jobs))[0]["Warnings"] == []


async def test_a_revert_passes_the_pipeline_and_is_still_held(
    host: GitHost, capsys: pytest.CaptureFixture[str]
) -> None:
    async with agent_with_release(host) as agent:
        for text in ("pool: 7", "pool: 8"):
            await released(agent, host.push({WEB: text}))
        await agent.ok(release_api.APPLY, body=release_api.rollback())
        assert await waited(agent, revert := host.push({WEB: "pool: 7"})) == 0
        assert "still held" in capsys.readouterr().out
        assert await agent.run_command(ROOT, "release resume", "web") == 0
        assert f"commit {revert[:8]}" in capsys.readouterr().err
        assert await waited(agent, revert) == 0
        assert "still held" not in "".join(capsys.readouterr())


async def test_one_command_frees_a_commit_that_waits_after_a_rollback(
    host: GitHost, capsys: pytest.CaptureFixture[str]
) -> None:
    async with agent_with_release(host, name="shop") as agent:
        for text in ("pool: 1", "pool: 2\nbanner: a"):
            await released(agent, host.push({WEB: text, "jobs/default.yaml": text}))
        for app in ("jobs", "web"):
            await agent.ok(release_api.APPLY, body=release_api.rollback(app))
        head = host.push({WEB: "pool: 2\nbanner: b", "jobs/default.yaml": "pool: 3"})
        await news(agent, "is paused for web: web keeps its earlier files, because new files are")
        assert await waited(agent, head) == 3
        entries = (await agent.ok("GET timeline?kind=commit"))["Entries"]
        for text in (capsys.readouterr().out, str(entries)):
            assert "`registry release resume jobs`" in text
            assert "`registry release resume web`" not in text
            assert "still have a rolled-back value in pool" in text

        head = host.push({WEB: "pool: 3\nbanner: b"})
        await news(agent, "`registry release resume web`")
        assert await waited(agent, head, "-app=jobs") == 3
        assert "`registry release resume jobs`" in capsys.readouterr().out
        *earlier, last = (await agent.ok("GET timeline?kind=commit"))["Entries"]
        assert (earlier, last["Key"]) == (entries, "config/web/")  # it has not changed `jobs`
        assert "git-releases" not in str(await agent.ok("GET operator/findings"))
        await release_api.apply(
            agent, {WEB: "pool: 9", "jobs/default.yaml": "a: 9"}, Repository="shop"
        )
        assert await agent.ok("GET appconfig/web") == {"pool": 1}
        assert await agent.run_command(ROOT, "release resume", "jobs", "web") == 0
        assert f"commit {head[:8]} by Ada" in capsys.readouterr().err
        assert await waited(agent, head) == 0

        await agent.ok(release_api.APPLY, body=release_api.setting("pool", "5"))
        assert await waited(agent, host.push({WEB: "pool: 4"})) == 0
        assert "an override hides the new value of pool in web" in capsys.readouterr().err
        assert (await agent.ok("GET timeline?kind=commit"))["Entries"][-1]["Action"] == "overridden"


async def test_a_commit_that_an_override_makes_valid_is_shown_until_it_is_served(
    host: GitHost,
) -> None:
    async with agent_with_release(host) as agent:
        host.push({WEB: "pool: 2", "web/schema.json": '{"required": ["size"]}'})
        await news(agent, "is stopped for web")
        assert await agent.run_command(ROOT, "release set", "web", "size=5", "-m=x") == 0
        assert await waited(agent, host.git("rev-parse", "HEAD")) == 1
        await released(agent, host.push({}))
        await news(agent, "")
        assert (await agent.ok("GET appconfig/web"))["pool"] == 2


async def test_files_applied_by_hand_stay_until_the_next_commit(
    host: GitHost, capsys: pytest.CaptureFixture[str]
) -> None:
    async with agent_with_release(host, name="shop") as agent:
        head = host.git("rev-parse", "HEAD")
        await agent.run_command(ROOT, "release set", "web", "size=5", "-now")
        assert await waited(agent, head) == 0
        await agent.ok("PUT release/apply", body={"Repository": "shop", "Files": {WEB: "pool: 9"}})
        await complete_a_look(agent, host)
        assert (await agent.ok("GET appconfig/web"))["pool"] == 9
        for app in ([], ["web"]):
            await agent.run_command(ROOT, "release status", *app)
            assert "release 3 has files that were applied by hand" in capsys.readouterr().out
        assert await waited(agent, head) == 4
        assert await waited(agent, host.push({})) == 0
        (entry,) = (await agent.ok("GET timeline?kind=commit"))["Entries"]
        assert (entry["Action"], head[:8] in entry["Name"]) == ("overtaken", True)
        await agent.run_command(ROOT, "timeline")
        assert "by Ada <ada@example.com> was overtaken: release 3" in capsys.readouterr().out


@pytest.mark.parametrize("flags", [[], ["-app=web"]])
async def test_a_stale_clone_overtakes_a_running_commit_only_by_force(
    host: GitHost, capsys: pytest.CaptureFixture[str], flags: list[str]
) -> None:
    async with agent_with_release(host) as agent:
        await release_api.follow(agent, "web")
        head = host.push({WEB: "pool: 2"})
        await news(agent, "is running")
        host.git("checkout", "HEAD~")
        apply = partial(agent.run_command, ROOT, "release apply", str(host.clone), "-m=x", *flags)
        assert await apply() == 4
        assert await apply("-force") == 0
        assert capsys.readouterr().out.endswith("The unfinished release was replaced\n")
        assert await waited(agent, head) == 4
        await news(agent, "applied by hand")
        entries = (await agent.ok("GET timeline"))["Entries"]
        assert {it["Action"] for it in entries} & {"aborted", "overtaken"} == {"overtaken"}


@pytest.mark.parametrize("is_queued", [False, True])
async def test_a_commit_is_rolled_back_beside_a_secret(
    host: GitHost, tmp_path: Path, capsys: pytest.CaptureFixture[str], is_queued: bool
) -> None:
    secret = release_api.setting("pw", "x", Secret=True)
    first = host.push({WEB: "pool: 1"})
    async with guarded_agent(
        {"git": registry_git},
        selection={"settings": {"git": host.settings(token=ROOT, **ON_ANNOUNCEMENT)}},
        secrets={"key_file": write_keys(tmp_path / "keys", new_key())},
    ) as agent:
        await released(agent, first)
        await release_api.follow(agent, "web")
        if is_queued:
            await agent.ok(release_api.APPLY, body=secret)
        head = host.push({WEB: "pool: 2"})
        number = (await released(agent, head))["Number"]
        assert ("is queued" in await news(agent, "for web")) == is_queued
        await agent.ok(release_api.APPLY, body=secret)
        await agent.run_command(ROOT, "release rollback", "web")
        assert await waited(agent, head) == 3
        assert f"this ends the rollout of release {number}" in capsys.readouterr().out
        await agent.run_command(ROOT, "release plan", str(host.clone))
        assert "Nothing would be released" in capsys.readouterr().out


@pytest.mark.parametrize("is_overtaken", [False, True])
@pytest.mark.slow
async def test_a_revert_is_not_served_while_a_canary_keeps_the_reverted_files(
    host: GitHost, is_overtaken: bool
) -> None:
    canary = "appconfig/web?instance=web&node=n1"
    async with agent_with_release(host) as agent:
        await release_api.follow(agent, "web")
        await agent.ok(release_api.APPLY, body=release_api.setting("size", "x"))
        await agent.until(canary, lambda it: "size" in it)
        assert await waited(agent, host.git("rev-parse", "HEAD")) == 0
        await released(agent, host.push({WEB: "pool: 2"}))
        await agent.until(canary, lambda it: it["pool"] == 2)
        await agent.ok("PUT release/pause/web")
        revert = host.push({WEB: "pool: 1"})
        await released(agent, revert)
        (head,) = await agent.until("release/commits", lambda it: it[0]["Commit"] == revert)
        assert (await agent.ok(f"GET {canary}"))["pool"] == 2
        assert release_api.states(head)["web"] == "paused"
        urgent = {**release_api.setting("other", "x"), "Now": True}
        assert "stays paused" in str(await agent.ok(release_api.PLAN, body=urgent))
        if is_overtaken:
            await released(agent, host.push({WEB: "pool: 3"}))
        else:
            await agent.ok("PUT release/resume/web")
            await agent.until(canary, lambda it: it["pool"] == 1)
        assert await waited(agent, revert) == (4 if is_overtaken else 0)


@pytest.mark.slow
async def test_a_pipeline_waits_for_a_commit_that_is_unfetched_or_skipped(host: GitHost) -> None:
    async with agent_with_release(host) as agent:
        first = host.git("rev-parse", "HEAD")
        skipped = host.push({WEB: "pool: 2"})
        alike = host.push({WEB: "pool: 3"})
        head = host.push({})
        assert await agent.run_command(ROOT, "release wait", f"-commit={head}", "-timeout=0") == 6
        commits = (head[:7].upper(), alike, skipped, first, "main", "")
        assert [await waited(agent, each) for each in commits] == [0, 0, 4, 4, 1, 1]
        await released(agent, host.force_push(skipped))
        await agent.until("release/commits", lambda it: it[0]["Commit"] == skipped)
        assert [await waited(agent, each) for each in (skipped, head)] == [0, 4]


@pytest.mark.slow
async def test_a_commit_succeeds_only_if_every_application_serves_it(host: GitHost) -> None:
    async with agent_with_release(host) as agent:
        bad = host.push({WEB: "pool: 2", "jobs/default.yaml": "a: 1"})
        assert await waited(agent, bad) == 0
        await agent.ok("PUT release/apply", body={"Rollback": {"Application": "web"}})
        assert await waited(agent, bad) == 3
        empty = host.push({})
        assert await waited(agent, empty) == 3
        jobs = await agent.token(key="config/jobs/:read")
        assert await waited(agent, empty, token=jobs) == 1
        assert await waited(agent, empty, "-app=web", token=jobs) == 1
        assert await waited(agent, empty, "-app=jobs", token=jobs) == 0
        assert "web" not in str(await agent.ok("GET release/commits", jobs))
        assert await agent.ok("GET release/commits", await agent.token(key="config/x/:read")) == []
        assert await waited(agent, host.push({WEB: "pool: 1"})) == 0


@pytest.mark.slow
async def test_a_commit_is_followed_through_overrides_during_its_rollout(host: GitHost) -> None:
    async with agent_with_release(host) as agent:
        await release_api.follow(agent, "web")
        replaced = host.push({WEB: "pool: 2"})
        await news(agent, "is running for web")
        commit = host.push({WEB: "pool: 3"})
        assert await waited(agent, replaced) == 4
        for flags in (["a=1", "-detach"], ["b=1", "-now"]):
            assert await agent.run_command(ROOT, "release set", "web", *flags) == 0
            await news(agent, "is running for web")
        await agent.ok("PUT release/promote/web")
        assert await waited(agent, commit) == 0
        assert (await agent.ok("GET timeline?kind=commit"))["Entries"] == []


@pytest.mark.slow
async def test_a_commit_of_a_spring_repository_counts_for_unknown_names(host: GitHost) -> None:
    first = host.push({"application.yml": "a: 1", "web.yml": "b: 1"})
    async with agent_for(host) as agent:
        assert await waited(agent, first) == 0
        assert await waited(agent, host.push({"application.yml": "a: 2"}), "-app=web") == 0
        assert await waited(agent, first, "-app=other") == 4
        assert await waited(agent, host.push({"new.yml": "a:\n\tb: 1"})) == 1


@pytest.mark.slow
async def test_a_commit_needs_each_followed_folder_of_its_branch(host: GitHost) -> None:
    commit = host.push({f"a/{WEB}": "pool: 1", "b/jobs/default.yaml": "workers: 1"})
    async with agent_for(host, token="") as agent:
        follow(agent, host, a=ROOT, b="")
        assert await waited(agent, commit, "-repository=127.0.0.1/shop/a") == 0
        assert await waited(agent, commit, "-timeout=0") == 6
        follow(agent, host, a=ROOT, b=ROOT)
        assert await waited(agent, commit) == 0


@pytest.mark.slow
async def test_an_untried_release_is_waited_for_through_its_watch(
    host: GitHost, capsys: pytest.CaptureFixture[str]
) -> None:
    async with agent_with_release(host) as agent:
        check = {"TTL": "1h", "Status": "passing"}
        await agent.ok("PUT agent/service/register", body={"Name": "web", "Check": check})
        await agent.until("health/service/web?passing")
        good = host.push({WEB: "pool: 2", "registry.yaml": "rollout: {bake: 1s, grace: 1s}"})
        assert await waited(agent, good) == 5
        assert await waited(agent, host.push({"jobs/default.yaml": "a: 1"})) == 0

        bad = host.push({WEB: "pool: 3", "registry.yaml": "rollout: {bake: 1m, grace: 1s}"})
        await news(agent, "is watched for web")
        assert await waited(agent, bad, "-timeout=0") == 6
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(agent.run_command(ROOT, "release wait", "4"))
            await until(lambda: "Watching health" in capsys.readouterr().out)
            await agent.ok("PUT agent/check/fail/service:web")
        assert (await waiting, await waited(agent, bad)) == (3, 3)


async def test_an_outage_and_a_force_push_lose_nothing_and_show_no_password(
    host: GitHost, caplog: pytest.LogCaptureFixture
) -> None:
    async with agent_with_release(host) as agent:
        first = host.git("rev-parse", "HEAD")
        host.is_down = True
        second = host.push({WEB: "pool: 2"})
        text = await problem(agent, "Cannot read the branch main of 127.0.0.1/shop")
        assert "down for hidden" in text
        host.is_down = False
        await released(agent, second)
        assert (await released(agent, host.force_push(first)))["Number"] == 3
        assert await agent.ok("GET appconfig/web") == {"pool": 1}
        shown = [await agent.ok(f"GET agent/{each}") for each in ("self", "plugins")]
        assert PASSWORD not in json.dumps(shown) + caplog.text


async def test_only_a_signed_webhook_makes_the_leader_look(host: GitHost) -> None:
    signature = "sha256=" + hmac.new(b"hook", b"{}", "sha256").hexdigest()
    of_other_body = "sha256=" + hmac.new(b"hook", b"[]", "sha256").hexdigest()
    async with agent_with_release(host) as agent:
        for headers in ({}, {"X-Hub-Signature-256": of_other_body}, {"X-Gitlab-Token": b"\xff"}):
            assert await announce(agent, headers) == 403
        for number, name in enumerate(("X-Hub-Signature-256", "X-Hub-Signature"), 2):
            host.push({WEB: f"pool: {number}"})
            assert await announce(agent, {name: signature}) == 202
            await agent.until("appconfig/web", lambda it, pool=number: it == {"pool": pool})


async def test_a_repository_without_a_secret_takes_no_webhook(host: GitHost) -> None:
    async with agent_for(host, webhook_secret="") as agent:
        assert await announce(agent, {"X-Gitlab-Token": ""}) == 403
        await agent.until("operator/findings", lambda it: "there is no branch main" in str(it))


async def test_a_reload_adds_a_repository(host: GitHost) -> None:
    host.push({f"a/{WEB}": "pool: 1", "b/jobs/default.yaml": "workers: 1"})
    async with agent_for(host, path="a") as agent:
        await agent.until("release/list")
        follow(agent, host, a=ROOT, b=ROOT)
        await agent.until("release/list", lambda it: len(it) == 2)
        assert await agent.ok("GET appconfig/jobs") == {"workers": 1}


@pytest.mark.essential
@pytest.mark.slow
@pytest.mark.parametrize("app", ["pay-out", "ledger"], ids=["claimed by a prefix", "without files"])
async def test_a_commit_releases_only_what_its_token_allows(
    host: GitHost, tmp_path: Path, app: str
) -> None:
    payments = {"pay/registry.yaml": "applications: [pay-*]", "pay/application.yml": "a: 1"}
    host.push({**payments, f"blog/{WEB}": "pool: 1"})
    secrets = {"key_file": write_keys(tmp_path / "keys", new_key())}
    async with guarded_agent({"git": registry_git}, secrets=secrets) as agent:
        blog = await agent.token(key="config/web/:write config/:read")
        follow(agent, host, pay=await agent.token(key="config/pay-:write"), blog=blog)
        await agent.until("release/list", lambda it: len(it) == 2)
        pin = {"Application": "ledger", "Name": "pin", "Value": "1234", "Secret": True}
        await agent.ok("PUT release/apply", body={"Set": [pin], "Force": True})
        before = (await agent.send(f"GET appconfig/{app}")).text

        commit = host.push({f"blog/{app}/default.json": '{"trace": "http://x/${pin}"}'})
        text = await news(
            agent, "is stopped for all: the repository's token lacks write permission"
        )
        assert f"config/{app}/" in text
        assert (await agent.send(f"GET appconfig/{app}")).text == before

        await agent.change(blog, key=f"config/web/:write config/{app}/:write")
        await released(agent, commit)
        await news(agent, "")
        shown = [await agent.ok(f"GET agent/{each}") for each in ("self", "plugins")]
        assert blog not in json.dumps(shown) + text


@pytest.mark.essential
@pytest.mark.slow
@pytest.mark.parametrize(("token", "words"), [("", "has no token"), ("typo", "does not exist")])
async def test_no_token_of_the_agent_replaces_the_token_of_a_repository(
    host: GitHost, capsys: pytest.CaptureFixture[str], token: str, words: str
) -> None:
    host.push({WEB: "pool: 1"})
    selection = {"settings": {"git": host.settings(token=token)}}
    tokens = dict.fromkeys(("agent", "default", "plugins"), ROOT)
    async with guarded_agent({"git": registry_git}, selection=selection, tokens=tokens) as agent:
        await problem(agent, words)
        await agent.run_command(ROOT, "status")
        assert "Nothing is released from 127.0.0.1/shop" in capsys.readouterr().out
        assert await agent.ok("GET release/list") == []


@pytest.mark.essential
@pytest.mark.slow
async def test_a_deleted_token_is_reported_before_the_next_commit(host: GitHost) -> None:
    host.push({f"a/{WEB}": "pool: 1"})
    async with agent_for(host, token="") as agent:
        token = await agent.issue(rules(key="config/web/:write"))
        follow(agent, host, a=token.secret)
        (release,) = await agent.until("release/list")
        assert release["Author"]["AccessorID"] == token.accessor
        await agent.ok(f"DELETE acl/token/{token.accessor}")
        await problem(agent, "its token does not exist")
        assert await agent.ok("GET appconfig/web") == {"pool": 1}


async def test_attributes_do_not_enlarge_a_file(host: GitHost) -> None:
    host.push({WEB: "# $Id$\n"})
    host.push({".gitattributes": "*.yaml ident eol=crlf"})
    assert (await fetch(host)).files[WEB] == b"# $Id$\n"


async def test_a_download_is_limited(host: GitHost, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(git, "COMMIT_BYTES_MAX", 1 << 20)
    host.push({str(name): os.urandom(200_000).hex() for name in range(6)})
    with pytest.raises(git.GitError, match="clone wrote over 1 MiB"):
        await fetch(host)


@pytest.mark.parametrize(
    ("names", "levels", "expected"),
    [
        pytest.param([".."], 2, "is corrupt", id="parent"),
        pytest.param(["a", "a"], 1, "is corrupt", id="twice"),
        pytest.param(["a" * 3000], 2, "over 4096 characters", id="long"),
        pytest.param([f"{n:0200}" for n in range(100)], 5, "too large", id="billions"),
    ],
)
async def test_a_tree_that_no_checkout_could_have_is_refused(
    host: GitHost, names: list[str], levels: int, expected: str
) -> None:
    push_nested(host, "a: 1", names, levels)
    with pytest.raises(git.GitError, match=expected):
        await fetch(host)


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (Path("/etc/passwd"), "web/prod.yaml links to a file outside the repository"),
        (Path("../.git/config"), "web/prod.yaml links to a file outside the repository"),
        ("#" * (9 << 20), "web/prod.yaml is not a regular file of up to 8 MiB"),
    ],
    ids=["a file of the server", "git's own file", "huge"],
)
async def test_a_needed_file_that_cannot_be_read_stops_only_its_application(
    host: GitHost, content: str | Path, expected: str
) -> None:
    host.push({WEB: "pool: 1", "web/prod.yaml": content, "jobs/default.yaml": "a: 1"})
    async with agent_for(host) as agent:
        await news(agent, f"is stopped for web: {expected}")
        for query in ("profile=prod", "file=prod.yaml"):
            assert expected in (await agent.send(f"GET appconfig/web?{query}")).text
        assert await agent.ok("GET appconfig/jobs") == {"a": 1}


@pytest.mark.essential
@pytest.mark.slow
@pytest.mark.parametrize(
    ("values", "link"),
    [
        ("{}/default.yaml", "web/staging.yaml"),
        ("{}/default.yaml", "web/schema.json"),
        ("{}/default.yaml", "web/nginx.conf"),
        ("{}.yml", "web-staging.yml"),
    ],
)
async def test_a_dangling_link_is_a_broken_file(host: GitHost, values: str, link: str) -> None:
    paths = [values.format(app) for app in ("web", "jobs")]
    host.push(dict.fromkeys(paths, "a: 1"))
    async with agent_for(host) as agent:
        await agent.until("release/list")
        host.push({**dict.fromkeys(paths, "a: 2"), link: Path("gone")})
        await news(agent, f"is stopped for web: {link} links to a file that does not exist")
        assert await agent.ok("GET appconfig/jobs") == {"a": 2}
        (host.clone / paths[1]).write_text("a: 3")
        assert await agent.run_command(ROOT, "release apply", str(host.clone), "-m=x") != 0
        assert await agent.ok("GET appconfig/jobs") == {"a": 3}
        assert await agent.ok("GET appconfig/web") == {"a": 1}


@pytest.mark.slow
async def test_a_lost_right_to_a_deleted_application_has_a_remedy(host: GitHost) -> None:
    host.push({f"a/{WEB}": "pool: 1", "a/ledger/default.yaml": "a: 1"})
    async with agent_for(host, token="") as agent:
        token = await agent.token(key="config/web/:write config/ledger/:write")
        follow(agent, host, a=token)
        await agent.until("release/list")
        await agent.change(token, key="config/web/:write")
        host.git("rm", "-r", "a/ledger")
        host.push({})
        await news(agent, "an application that the repository has released before")
        assert "release apply -prune" in str(await agent.ok("GET release/commits"))
        await agent.run_command(ROOT, "release apply", str(host.clone / "a"), "-prune", "-m=x")
        await news(agent, "")
        await released(agent, host.push({f"a/{WEB}": "pool: 2"}))


@pytest.mark.parametrize("path", ["etc", "etc/ssl", "missing"])
async def test_the_path_must_be_a_folder_of_the_commit(host: GitHost, path: str) -> None:
    host.push({"etc": Path("/etc")})
    with pytest.raises(git.GitError, match=f"has no directory {path}"):
        await fetch(host, path=path)


async def test_a_commit_runs_no_program_and_fetches_no_submodule(
    host: GitHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    touch = f"touch {tmp_path / 'ran'}"
    (tmp_path / ".gitconfig").write_text(f'[filter "x"]\nsmudge = {touch}')
    monkeypatch.setenv("HOME", str(tmp_path))
    host.git("update-index", "--add", "--cacheinfo", f"160000,{host.push({WEB: 'a: 1'})},lib")
    modules = f'[submodule "lib"]\npath = lib\nurl = {host.url}'
    host.push({".gitattributes": "* filter=x", ".gitmodules": modules})
    assert (await fetch(host)).files.keys() == {".gitattributes", ".gitmodules", WEB}
    assert not (tmp_path / "ran").exists()


async def test_git_gets_the_proxy_but_no_secret_of_the_agents_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "ssh").write_text('#!/bin/sh\necho "got [$https_proxy] [$DB_PIN]" >&2')
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("https_proxy", "proxy:3128")
    monkeypatch.setenv("DB_PIN", "1234")
    with pytest.raises(git.GitError, match=r"got \[proxy:3128\] \[\]"):
        await git.head_of(Repository(url="ssh://127.0.0.1/shop"))


async def test_a_small_commit_that_unpacks_to_gigabytes_is_refused(host: GitHost) -> None:
    push_nested(host, "0" * (1 << 20), list("0123456789"), 4)
    with pytest.raises(git.GitError, match="has over 64 MiB"):
        await fetch(host)
    assert sorted(os.listdir(host.bare.parent)) == ["clone", "shop.git"]


async def test_links_between_folders_cannot_keep_the_server_busy(
    host: GitHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("registry.runtime.file_tree._ENTRIES_MAX", 500)
    host.push({f"{at}/{name}": Path(f"../{at + 1}") for at in range(7) for name in "abc"})
    host.push({"7/back": Path("..")})
    with pytest.raises(git.GitError, match="too many entries"):
        await fetch(host)


async def test_a_silent_host_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(git, "TIMEOUT_S", 1.0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        with pytest.raises(git.GitError, match="took over 1 s"):
            await git.head_of(Repository(url=f"http://127.0.0.1:{silent.getsockname()[1]}/a"))
        silent.settimeout(10)
        with silent.accept()[0] as connection:
            connection.settimeout(10)
            while connection.recv(4096):  # it ends when git's helper is killed too
                pass


async def test_https_needs_a_trusted_certificate_and_the_password(tmp_path: Path) -> None:
    files = FileAuthority(tmp_path / "tls").issue()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files["cert_file"], files["key_file"])
    with git_host(tmp_path / "git", tls) as host:
        commit = host.push({WEB: "pool: 1"})
        assert (await fetch(host, ca_file=files["ca_file"])).commit == commit
        with pytest.raises(git.GitError, match="certificate"):
            await fetch(host)
        with pytest.raises(git.GitError, match="Authentication failed"):
            await fetch(host, ca_file=files["ca_file"], password="wrong")


@pytest.mark.essential
@pytest.mark.slow
def test_ssh_needs_a_known_host_and_the_key(
    host: GitHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "/usr/sbin", prepend=os.pathsep)
    sshd = need("sshd")
    (port,) = free_ports(1)
    for name in ("host", "user", "other"):
        subprocess.run(["ssh-keygen", "-qted25519", "-N", "", "-f", tmp_path / name], check=True)
    known = tmp_path / "known hosts"
    known.write_text(f"[127.0.0.1]:{port} {(tmp_path / 'host.pub').read_text()}")
    command = [sshd, "-D", "-f", os.devnull, "-h", str(tmp_path / "host"), "-oPidFile=none"]
    command += [f"-oListenAddress=127.0.0.1:{port}", "-oStrictModes=no"]
    command.append(f"-oAuthorizedKeysFile={tmp_path / 'user.pub'}")
    commit = host.push({WEB: "pool: 1"})

    def fetched(key: str, known_hosts: Path) -> str:
        url = f"ssh://127.0.0.1:{port}{host.bare}"
        files = {"known_hosts_file": str(known_hosts)}
        return asyncio.run(fetch(host, url=url, ssh_key_file=str(tmp_path / key), **files)).commit

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command) as server:
        try:
            wait_until(is_listening, "sshd")
            assert fetched("user", known) == commit
            with pytest.raises(git.GitError, match="Permission denied"):
                fetched("other", known)
            with pytest.raises(git.GitError, match="Host key verification failed"):
                fetched("user", tmp_path / "none")
        finally:
            server.kill()


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"url": "https://ada:hunter2@example.com/a"}, "url must be like"),
        ({"url": "https://hunter2@example.com/a"}, "url must be like"),
        ({"url": "ssh://ada:hunter2@example.com/a"}, "url must be like"),
        ({"url": "ada:hunter2@example.com:a"}, "url must be like"),
        ({"url": "ext::id"}, "url must be like"),
        ({"url": "file:///srv/a"}, "url must be like"),
        ({"url": "-oProxyCommand=id:a"}, "url must be like"),
        ({"branch": "release/*"}, "branch must be"),
        ({"path": "../a"}, "path must be"),
        ({"path": "/etc"}, "path must be"),
        ({"password": "hunter2\n"}, "password cannot contain a line break"),
        ({"ssh_key_file": "key"}, "ssh_key_file must be an absolute path"),
        ({"url": "git@example.com:b.git"}, "two repositories are called example.com/b"),
    ],
)
def test_bad_settings_are_named(fields: dict[str, str], expected: str) -> None:
    repositories = [{"url": "https://example.com/a", **fields}, {"url": "https://example.com/b"}]
    with pytest.raises(msgspec.ValidationError, match=expected) as raised:
        msgspec.convert({"repositories": repositories}, Settings)
    assert "hunter2" not in str(raised.value)


def test_a_missing_git_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    with pytest.raises(ValueError, match="the program git is not installed"):
        Repository(url="https://example.com/a")


async def test_resume_is_refused_until_the_correction_has_arrived(host: GitHost) -> None:
    async with agent_with_release(host) as agent:
        for text in ("listen 80;", "listen 8;"):
            await released(agent, host.push({"web/nginx.conf": text}))
        assert await agent.run_command(ROOT, "release rollback", "web") == 0
        correction = host.push({"web/nginx.conf": "listen 81;"})
        assert await agent.run_command(ROOT, "release resume", "web") == 1
        assert (await agent.send("GET appconfig/web?file=nginx.conf")).text == "listen 80;"
        await released(agent, correction)
        assert await agent.run_command(ROOT, "release resume", "web") == 0
        assert (await agent.send("GET appconfig/web?file=nginx.conf")).text == "listen 81;"


async def test_a_git_that_wants_bare_repositories_named(
    host: GitHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That is the default of Git 3."""
    environment = git._environment
    strict = {"GIT_CONFIG_PARAMETERS": "'safe.bareRepository=explicit'"}
    monkeypatch.setattr(git, "_environment", lambda it: environment(it) | strict)
    first, second, _ = (host.push({WEB: f"pool: {number}"}) for number in range(3))
    (repository,) = msgspec.convert(host.settings(token=ROOT), Settings).repositories
    head, release = await git.fetch(repository, tmp_path, first)
    assert (release.files, head.skipped) == ({WEB: b"pool: 2"}, [second])
