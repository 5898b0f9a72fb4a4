"""A week in which changes of files, overrides and secrets overlap, on whole agents.

Each change sets one setting to a new, higher tag. The oracle knows which tags are fatal, and judges
by what the programs get and by what each change's author is told.
"""

import asyncio
import base64
import itertools
import json
import re
import tempfile
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest.mock import patch

from registry.features.appconfig.store import retention
from simulation.cluster.cluster import Cluster

_APP = "shop"
_DAYS = 5
_INCIDENTS = 2
_BAKE_S = 4
_CHECK_S = 1
_MANIFEST = f"layout: folders\nrollout: {{bake: {_BAKE_S}s, grace: 2s, timeout: 20s}}"
_SECRETS = ("password", "key")
#: The kinds of changes, with their weights. No program has the profile `staging`.
_KINDS = {"file": 3, "staging": 1, "override": 2, "password": 3, "key": 1, "rollback": 1}
#: A large directory has so many further applications, and takes a fifth of the room for releases.
_NEIGHBOURS, _NEIGHBOUR_BYTES = 8, 40_000
_STORED_BYTES_MAX = 24 * (66 << 10)


@dataclass(frozen=True)
class _Change:
    kind: str
    tag: int
    number: int  # of the release that its command follows
    shares_fate: bool  # as its command has said


async def week(cluster: Cluster) -> None:
    """The script: each day has two to four changes, in any order, within about one rollout."""
    tokens = dict.fromkeys(("master", "agent", "default"), "root")
    with tempfile.NamedTemporaryFile(buffering=0) as key_file:
        key_file.write(base64.b64encode(cluster.rng.randbytes(32)))
        for server in cluster.servers:
            server.keys["secrets"] = {"key_file": key_file.name}
        for agent in cluster.agents:
            agent.crash(loses_power=False)
            agent.keys["acl"] = {"enabled": True, "tokens": tokens}
            agent.start()
        with patch.object(retention, "STORED_BYTES_MAX", _STORED_BYTES_MAX):
            await _Week(cluster).run()


class _Week:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._rng = cluster.scheduler.rng("overlaps")
        self._tags = itertools.count(1)
        self._files = {"file": 0, "staging": 0, "banner": 0, "neighbour": 0}
        self._jobs: list[dict[str, str]] = []  # the files of each push so far
        self._fatal: set[int] = set()
        self._changes: list[_Change] = []  # of this day
        self._lost: set[int] = set()  # the secrets from which a program has gone back today
        self._taken_back: set[int] = set()  # the tags of files that no program may get again
        self._accepted = 0  # the tag of the last files that were not stopped
        self._harmed: set[str] | None = None  # the programs that got a value that nobody reverts
        self._fate = "recovers"  # what becomes of these programs
        size = self._rng.choice((1, 2, 2, 3, 5))
        self._got: dict[str, dict[str, int]] = {f"p{number}": {} for number in range(size)}
        self._services = {name: self._rng.choice((_APP, _APP, "mailer")) for name in self._got}
        self._services["p0"] = _APP
        self._served_tags = [0]  # of the files that have stayed, the oldest first
        self._neighbours: dict[str, str] = {}  # their files, if the directory is large
        for number in range(self._rng.choice((0, _NEIGHBOURS))):
            self._neighbours[f"zone{number}/default.yaml"] = "tag: 0"
            self._neighbours[f"zone{number}/data.txt"] = self._rng.randbytes(_NEIGHBOUR_BYTES).hex()

    async def run(self) -> None:
        await self._cluster.put("/v1/release/apply", json.dumps(self._body("file", 0)))
        for name in self._got:
            self._cluster.tester.spawn(self._follow(name))
        self._cluster.tester.spawn(self._run_jobs())
        for _ in range(_DAYS):
            await asyncio.sleep(5 * _CHECK_S)
            for kind in self._rng.choices(
                list(_KINDS), list(_KINDS.values()), k=self._rng.randint(2, 4)
            ):
                await self._change(kind)
                await asyncio.sleep(self._rng.uniform(0, self._rng.choice((1, 3 * _BAKE_S))))
            await self._cluster.within(300, "endless rollout", self._unfinished)
            await asyncio.sleep(2 * _CHECK_S)
            await self._verify_secrets()
            self._verify_result()
            await self._verify_values()
            await self._verify_previous_files()
            await self._verify_files_stay_back()
            self._changes.clear()
            self._lost.clear()
            self._taken_back.clear()
            await self._revert()
        for _ in range(_INCIDENTS):
            await self._follow_advice_after_a_rollback()
        await self._correct_with_approval()
        await self._push_without_approval()
        await self._push_on_a_fatal_value()

    # Programs

    async def _put(self, path: str, **body: object) -> Any:
        return await self._cluster.http(
            self._cluster.clients[0], "PUT", f"/v1/{path}", json.dumps(body)
        )

    async def _follow(self, name: str) -> None:
        """Reload the configuration, and send a heartbeat that fails while a value is fatal."""
        cluster = self._cluster
        service = {"Name": self._services[name], "ID": name, "Check": {"TTL": "24h"}}

        async def register() -> str:
            reply = await self._put("agent/service/register", **service)
            return "" if reply.status == 200 else str(reply)

        await cluster.within(40, "recovery", register)
        path = f"/v1/appconfig/{_APP}?profile=prod&instance={name}&wait={_CHECK_S}s"
        index = 1
        while True:
            reply = await cluster.http(cluster.clients[0], "GET", f"{path}&index={index}")
            if reply.status != 200:
                await asyncio.sleep(_CHECK_S)
                continue
            index = int(reply.headers[b"x-consul-index"])
            self._note_answer(name, {key: int(tag) for key, tag in reply.json().items()})
            verb = "pass" if self._fatal.isdisjoint(self._got[name].values()) else "fail"
            if self._harmed is not None and verb == "fail":
                self._harmed.add(name)
                if self._fate == "exits":
                    self._got[name] = {}
                    await self._put(f"agent/service/deregister/{name}")
                    return
            if self._fate == "stays critical" and name in (self._harmed or ()):
                verb = "fail"
            await self._put(f"agent/check/{verb}/service:{name}")

    async def _run_jobs(self) -> None:
        """A service of short jobs is often at zero. No value harms a job."""
        for number in itertools.count():
            await asyncio.sleep(self._rng.uniform(0, 10 * _BAKE_S))
            name = f"job{number}"
            check = {"TTL": "24h", "Status": "passing"}
            await self._put("agent/service/register", Name="job", ID=name, Check=check)
            path = f"/v1/appconfig/{_APP}?profile=prod&instance={name}&index=1"
            for _ in range(self._rng.randint(1, 2 * _BAKE_S)):
                await self._cluster.http(self._cluster.clients[0], "GET", path)
                await self._put(f"agent/check/pass/service:{name}")
                await asyncio.sleep(_CHECK_S)
            await self._put(f"agent/service/deregister/{name}")
            self._cluster.note("jobs ended")

    def _most_in_a_service(self, names: Iterable[str]) -> int:
        return max(Counter(self._services[name] for name in names).values(), default=0)

    def _note_answer(self, name: str, new: dict[str, int]) -> None:
        old = self._got[name]
        self._got[name] = new
        self._lost.update(old[each] for each in _SECRETS if new.get(each, 0) < old.get(each, 0))
        if new["file"] in self._taken_back and self._harmed is None:
            self._fail("files returned", f"tag {new['file']} had been taken back")
        if old.get("file") in self._fatal and new["file"] < old["file"]:
            self._taken_back.add(old["file"])
        for tag in self._fatal.intersection(new.values()):
            holders = (name for name, values in self._got.items() if tag in values.values())
            if self._most_in_a_service(holders) > 1:
                self._fail("first step", f"the fatal tag {tag} has reached a second program")

    # The team

    def _body(self, kind: str, tag: int) -> dict[str, Any]:
        if kind == "rollback":
            return {"Rollback": {"Application": _APP}}
        if kind not in self._files:
            value = {"Name": kind, "Value": str(tag), "Secret": kind in _SECRETS}
            return {"Set": [{"Application": _APP, **value}]}
        self._files[kind] = tag
        files = {
            "registry.yaml": _MANIFEST,
            f"{_APP}/prod.yaml": f"file: {self._files['file']}\nbanner: {self._files['banner']}",
            f"{_APP}/staging.yaml": f"file: {self._files['staging']}",
            "team/prod.yaml": f"file: {self._files['neighbour']}",
        }
        files |= self._neighbours
        self._jobs.append(files)
        return {"Files": files, "Repository": _APP}

    async def _change(self, kind: str) -> None:
        tag = next(self._tags)
        manner = "good" if kind == "staging" else self._rng.choice(("good", "good", "fatal", "now"))
        if manner == "fatal" and kind != "rollback":
            self._fatal.add(tag)
        if await self._unfinished():
            self._cluster.note(f"overlapping changes: {kind}", (tag, manner))
        body = self._body(kind, tag) | {"Now": manner == "now"}
        reply = await (
            self._roll_back(body) if kind == "rollback" else self._put("release/apply", **body)
        )
        if reply.status == 200:
            answer = reply.json()
            if kind in self._files and not answer["Stopped"]:
                self._accepted = self._files["file"]
            shares_fate = any("the secret joins" in each for each in answer["Warnings"])
            self._changes.append(_Change(kind, tag, answer["Number"], shares_fate))
        elif not (kind == "rollback" and reply.status in (400, 404, 409)):  # see `_roll_back`
            self._fail("change refused", str(reply))

    async def _roll_back(self, body: dict[str, Any]) -> Any:
        """Plan a rollback and apply that plan. No release may end that the plan has not listed.

        It is refused if there is nothing to go back to, or if a rollout has ended since the plan.
        """
        reply = await self._put("release/plan", **body)
        if reply.status != 200:
            return reply
        plan = reply.json()
        before = await self._undone()
        reply = await self._put("release/apply", **body, Base=plan["Base"])
        if unlisted := await self._undone() - before - {plan["Undoes"], *plan["AlsoEnds"]}:
            self._fail("unlisted release ended", f"{unlisted} after {plan}")
        self._cluster.note("rollbacks compared with their plans")
        return reply

    async def _undone(self) -> set[int]:
        """The releases of this day that a person has ended. A rollback leaves secrets alone."""
        own = {each.number for each in self._changes if each.kind not in (*_SECRETS, "rollback")}
        return {
            each["Number"]
            for each in (await self._cluster.read(f"/v1/release/list?app={_APP}")).json()
            for it in each["Applications"]
            if each["Number"] in own and it["Withdrawn"] and it["State"] != "failed"
        }

    async def _revert(self) -> None:
        """Take what went back out of the team's files."""
        staging = await self._cluster.read(f"/v1/appconfig/{_APP}?profile=staging")
        self._files |= {kind: self._got["p0"][kind] for kind in ("file", "banner")}
        if (await self._push("staging", staging.json()["file"]))["Stopped"]:
            self._fail("change refused", "a revert waits")
        await self._put("release/apply", Resume=_APP)  # ends the hold, if there is one

    async def _push(self, kind: str, tag: int) -> Any:
        """In a large directory, the push also changes a neighbour, which can then go back."""
        app = f"zone{self._rng.randrange(_NEIGHBOURS)}"
        if self._neighbours:
            self._neighbours[f"{app}/default.yaml"] = f"tag: {next(self._tags)}"
        answer = (await self._put("release/apply", **self._body(kind, tag))).json()
        if any(
            (it["Application"], it["State"]) == (app, "applied") for it in answer["Applications"]
        ):
            await self._verify_rollback(app)
        return answer

    async def _expect_file(self, tag: int) -> None:
        await self._cluster.within(300, "endless rollout", self._unfinished)
        if self._got["p0"]["file"] != tag:
            self._fail("good release lost", f"wanted tag {tag}")
        await self._verify_previous_files()

    async def _expect_return(self, tag: int) -> None:
        async def holders() -> str:
            return " ".join(name for name, each in self._got.items() if each["file"] != tag)

        await self._cluster.within(300, "not rolled back", holders)

    async def _follow_advice_after_a_rollback(self) -> None:
        """A person runs each command that is advised. Only the correction or revert is served."""
        good = self._files["file"]
        good_job = self._body("file", good)["Files"]
        await self._push("file", wrong := next(self._tags))
        await self._expect_file(wrong)
        answer = (await self._put("release/apply", **self._body("rollback", 0))).json()
        await self._expect_return(good)
        self._taken_back.add(wrong)
        await self._run_advised_commands(answer)
        kinds = ("neighbour", "banner", "staging")
        for kind in self._rng.choices(kinds, k=self._rng.randint(1, 3)):
            await self._run_advised_commands(await self._push(kind, next(self._tags)))
            if self._rng.random() < 0.5:  # a colleague does not read the advice
                await self._put("release/apply", Resume=_APP)
            await self._expect_file(good)
        mishaps = [partial(self._push_carelessly, good_job, wrong)]
        failure = partial(self._revert_a_failed_correction, good, wrong)
        mishaps += [failure] * self._rng.choice((0, 1, 1, 2))
        for mishap in self._rng.sample(mishaps, len(mishaps)):
            await mishap()
        mended = self._rng.choice((good, next(self._tags)))
        await self._run_advised_commands(await self._push("file", mended))
        await self._expect_file(mended)
        if self._got["p0"]["banner"] != self._files["banner"]:
            self._fail("good release lost", "the banner still waits")
        self._cluster.note("advice followed")

    async def _push_carelessly(self, good_job: dict[str, str], wrong: int) -> None:
        """During a hold, people revert, repeat old jobs and lose the folder. Nothing is served."""
        path = f"/v1/release/status/{_APP}"
        served = (await self._cluster.read(path)).json()["Release"]
        lost = {name: text for name, text in good_job.items() if not name.startswith(_APP)}
        jobs = [
            good_job,
            lost,
            self._body("file", wrong)["Files"],
            *self._rng.sample(self._jobs, 2),
        ]
        for files in self._rng.sample(jobs * 2, 2 * len(jobs)):
            flags = {each: self._rng.random() < 0.3 for each in ("Now", "Prune")}
            reply = await self._put("release/apply", Files=files, Repository=_APP, **flags)
            status = (await self._cluster.read(path)).json()
            if status["Release"] != served or status.get("Rollout"):
                self._fail("files returned", f"a push has passed the hold: {files}")
            if "held" not in str(reply.json()):
                self._fail("change refused", f"a push does not mention the hold: {reply}")
        self._cluster.note("holds kept")

    async def _revert_a_failed_correction(self, good: int, wrong: int) -> None:
        """The revert has the wrong value again. It comes after the failure, or during the try."""
        self._fatal.add(correction := next(self._tags))
        await self._run_advised_commands(await self._push("file", correction))
        if self._rng.random() < 0.7:
            await self._expect_file(good)
        await self._run_advised_commands(await self._push("file", wrong))
        if self._rng.random() < 0.5:  # a colleague does not read the advice
            await self._put("release/apply", Resume=_APP)
        await self._expect_file(good)
        await asyncio.sleep(5 * _CHECK_S)  # the canary has recovered
        self._cluster.note("failed corrections reverted")

    async def _run_advised_commands(self, answer: Any) -> None:
        """The chat repeats the reasons of `Stopped`."""
        text = " ".join([*answer["Warnings"], *(each["Reason"] for each in answer["Stopped"])])
        for arguments in re.findall("`registry release resume([^`]*)`", text):
            reply = await self._put("release/apply", Resume=_APP, Force="-force" in arguments)
            if reply.status != 200:
                self._fail("change refused", f"the advice was: {text}")

    async def _correct_with_approval(self) -> None:
        """One `resume`, with `-force` if it is asked for, and an approval serve a correction."""
        good = self._files["file"]
        await self._push("file", wrong := next(self._tags))
        await self._expect_file(wrong)
        await self._put("release/apply", **self._body("rollback", 0))
        mended = self._rng.choice((wrong, next(self._tags)))
        files = self._body("file", mended)["Files"]
        policy = {"registry.yaml": _MANIFEST.replace("{", "{approval: true, ")}
        await self._put("release/apply", Files=files | policy, Repository=_APP)
        resumed = await self._put("release/apply", Resume=_APP, Force=mended == wrong)
        await self._expect_return(good)
        await self._approve(resumed.json()["Number"])
        await self._expect_file(mended)
        await self._approve((await self._push("file", mended))["Number"])  # drops the policy
        self._cluster.note("corrections approved")

    async def _approve(self, number: int) -> None:
        token = (await self._put("acl/token", Policies=[{"Name": "global-management"}])).json()
        reply = await self._put(f"release/approve/{number}?token={token['SecretID']}")
        if reply.status != 200:
            self._fail("change refused", f"release {number} does not wait for approval: {reply}")

    async def _push_without_approval(self) -> None:
        """Files that wait for approval change neither a program nor the running rollout."""
        await self._push("file", tag := next(self._tags))
        await asyncio.sleep(self._rng.uniform(0, 3 * _BAKE_S))
        self._taken_back.add(unapproved := next(self._tags))
        policy = {"registry.yaml": "layout: folders\nrollout: {approval: true}"}
        files = self._body("file", unapproved)["Files"] | policy
        await self._put("release/apply", Files=files, Repository=_APP)
        await self._expect_file(tag)

    async def _push_on_a_fatal_value(self) -> None:
        """Ten further changes of the same files harm no further program."""
        self._harmed = set()
        self._fate = self._rng.choice(("recovers", "stays critical", "exits"))
        self._fatal.add(tag := next(self._tags))
        self._files["file"] = tag
        for _ in range(11):
            await self._push("banner", next(self._tags))
            await asyncio.sleep(self._rng.uniform(0, self._rng.choice((2, 2, 8)) * _BAKE_S))
        # A step replaces an instance that leaves, but only once.
        if not 1 <= self._most_in_a_service(self._harmed) <= (2 if self._fate == "exits" else 1):
            self._fail("first step", f"tag {tag} has harmed {sorted(self._harmed)}")

    async def _unfinished(self) -> str:
        releases = (await self._cluster.read(f"/v1/release/list?app={_APP}")).json()
        if any(it["State"] == "running" for each in releases for it in each["Applications"]):
            return "a release is running"
        return "" if all(each == self._got["p0"] for each in self._got.values()) else str(self._got)

    # The oracle

    def _fail(self, rule: str, text: str) -> None:
        self._cluster.fail(rule, f"{text}: {self._changes}, fatal {self._fatal}, got {self._got}")

    async def _has_failed(self, change: _Change) -> bool:
        release = (await self._cluster.read(f"/v1/release/state/{change.number}")).json()
        return bool(release["Applications"][0]["State"] == "failed")

    async def _verify_previous_files(self) -> None:
        """Unless the first files are served again, a rollback has somewhere to go."""
        tag = self._got["p0"]["file"]
        self._served_tags = [*(each for each in self._served_tags if each < tag), tag]
        if len(self._served_tags) > 1:
            await self._verify_rollback(_APP)

    async def _verify_rollback(self, app: str) -> None:
        """After a failure or a secret, the plan asks for the release to return to, with 400."""
        reply = await self._put("release/plan", Rollback={"Application": app, "Release": 0})
        if reply.status not in (200, 400):
            self._fail("previous release lost", f"{app}: {reply}")
        self._cluster.note("previous releases kept")

    async def _verify_secrets(self) -> None:
        """A secret is lost only by its own fault or after a warning, and its author learns that."""
        if earlier := self._lost - {each.tag for each in self._changes}:
            self._fail("secret lost", f"{earlier} had been rolled out")
        for change in (each for each in self._changes if each.kind in _SECRETS):
            if change.tag not in self._lost and self._got["p0"].get(change.kind, 0) >= change.tag:
                self._cluster.note("secrets kept")
                continue
            values = (it for it in self._changes if it.kind == change.kind and it.tag >= change.tag)
            at_risk = [each for each in values if each.tag in self._fatal or each.shares_fate]
            if not any([await self._has_failed(each) for each in at_risk]):
                self._fail("secret lost", f"tag {change.tag}")
            self._cluster.note("secrets taken back")

    async def _verify_values(self) -> None:
        """If the last `set` of a name is served, each profile reads its value."""
        last = {each.kind: each for each in self._changes}
        for change in (last[kind] for kind in ("override", *_SECRETS) if kind in last):
            release = (await self._cluster.read(f"/v1/release/state/{change.number}")).json()
            (own,) = release["Applications"]
            is_undone = own["Withdrawn"] or (change.kind == "override" and "rollback" in last)
            if is_undone or own["State"] not in ("applied", "promoted", "untried"):
                continue
            for profile in "prod", "staging":
                path = f"/v1/appconfig/{_APP}?profile={profile}&consistent"
                if int((await self._cluster.read(path)).json().get(change.kind, 0)) != change.tag:
                    self._fail("value not read", f"{change} for {profile}")
            self._cluster.note("served values read")

    async def _verify_files_stay_back(self) -> None:
        """Neither an empty nor an unrelated commit brings back files that were taken back."""
        tag = self._files["file"]
        if tag != self._accepted or tag == self._got["p0"]["file"]:
            return
        self._taken_back.add(tag)
        for staging in (self._files["staging"], next(self._tags)):
            reply = await self._put("release/apply", **self._body("staging", staging))
            if reply.status != 200 or not reply.json()["Stopped"]:
                self._fail("files returned", f"tag {tag} was not stopped: {reply}")
        self._cluster.note("files kept back")
        if not any(each.tag in self._fatal for each in self._changes):  # so a person did it
            if not (await self._push("banner", next(self._tags)))["Stopped"]:
                self._fail("files returned", f"tag {tag} came with another value")
            if self._rng.random() < 0.5:
                self._taken_back.remove(tag)
                await self._put("release/apply", Resume=_APP, Force=True)
                await self._expect_file(tag)
                self._cluster.note("files resumed")

    def _verify_result(self) -> None:
        """No fatal value stays, and a day without a mistake loses no change."""
        if any(self._fatal.intersection(each.values()) for each in self._got.values()):
            self._fail("not rolled back", "a fatal tag has stayed")
        if any(each.tag in self._fatal or each.kind == "rollback" for each in self._changes):
            return
        wanted = {each.kind: each.tag for each in self._changes if each.kind != "staging"}
        if not all(wanted.items() <= each.items() for each in self._got.values()):
            self._fail("good release lost", f"wanted {wanted}")
        self._cluster.note("days of good changes completed")
