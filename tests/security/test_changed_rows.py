"""For each command, each changed row belongs to something that the token may write."""

from collections.abc import Iterator
from functools import partial
from random import Random
from typing import Any

import pytest

from registry.acl.permissions import Permissions
from registry.errors import Rejected
from registry.features.appconfig.plan.attempt import Attempt
from registry.features.appconfig.rollout.commands import ApproveRelease, PauseRollout
from registry.features.appconfig.store.apply_release import ApplyRelease
from registry.features.appconfig.tables.served_releases import revision_of, served_release_of
from registry.raft.messages import Entry, EntryKind
from registry.state.acl.declarations import any_token, servers_only
from registry.state.acl.rechecked import Rechecked
from registry.state.acl.tables import AclCommand, InternalAclCommand
from registry.state.base import Command, Refused, Transaction
from registry.state.catalog.commands import FailCheck
from registry.state.machine import SCHEMA, encode_command
from registry.values.catalog import Check
from support.access.guarded import ROOT, guarded_agent
from support.access.owners import Owner, foreign_changes, rows_of
from support.agents.state import START_MS, newest_replica
from support.inputs.families import REMEDY, family_commands
from support.inputs.random_commands import RandomCommands
from support.inputs.release_api import APPLY, follow, rollback, setting

SEEDS = range(12)

#: The commands that no random history checks, by tag. Others that need write on acl are left out.
NOT_CHECKED = {
    "acl-logout": "it deletes the token that sends it",
    "acl-token-delete": "it needs write on acl, which can grant any right",
    "freeze-set": "it needs write on operator",
    **dict.fromkeys(("restore-piece", "restore-switch", "restore-drop"), "it needs write on acl"),
}


class Asked(Permissions):
    """Allows everything. Afterwards it stands for the weakest token that the command accepts."""

    def __init__(self) -> None:
        super().__init__(default_policy="allow", accessor="a second person")
        self.writes: set[tuple[str, str, bool]] = set()  # a resource, a name, whether a prefix

    def allows(self, resource: str, name: str | bytes, access: str) -> bool:
        if access.startswith("write"):
            text = name if isinstance(name, str) else name.decode()
            self.writes.add((resource, text.lower(), access == "write-tree"))
        return True

    def may_write(self, owner: Owner) -> bool:
        resource = owner[0]
        name = owner[1].lower()
        if resource == "config":
            keys = f"config/{name}/rollback", f"approvals/{name}"
            return any(self.may_write(("key", each)) for each in keys)
        return any(
            kind == resource and (name.startswith(text) if is_prefix else name == text)
            for kind, text, is_prefix in self.writes
        )


def random_history(seed: int, checked: set[type[Command]]) -> Iterator[str]:
    """Yield each fault. The types of the commands that a token has sent are added to `checked`."""
    machine = newest_replica().machine
    commands = RandomCommands(Random(seed), START_MS)
    old = rows_of(machine.reader)
    for index in range(machine.applied_index + 1, 500):
        command = commands.draw(index)
        token = Asked()
        if index % 20 == 0:
            check = Check(check_id="c1", name="check", node="n1", service_id="s1")
            command = FailCheck(node="n1", check=check, now_ms=command.now_ms)
        elif index % 20 == 10 and (number := served_release_of(machine.reader, "web").rollout):
            # A random approval rarely names a release that waits.
            command = ApproveRelease(number=number, applications=("web",), now_ms=command.now_ms)
        sent = command.command if isinstance(command, Rechecked) else command
        try:
            sent.authorize(token, machine.reader)
            is_checked = not isinstance(sent, ApplyRelease)  # the leader's step checks its rights
        except Rejected:
            is_checked = False
        [result] = machine.apply([Entry(index, 1, EntryKind.COMMAND, encode_command(command))])
        new = rows_of(machine.reader)
        if is_checked:
            checked.update(() if isinstance(result, Refused) else [type(sent)])
            for fault in foreign_changes(old, new, token.may_write):
                yield f"seed {seed}: {fault}, but {sent} needs only {sorted(token.writes)}"
        old = new


def test_a_command_changes_only_what_it_needs_the_right_for() -> None:
    checked: set[type[Command]] = {ApplyRelease}  # by the test of releases below
    assert [fault for seed in SEEDS for fault in random_history(seed, checked)] == []
    checked.update(map(type, family_commands()))  # by `test_every_command.py`
    for_administrators = servers_only, AclCommand.authorize, InternalAclCommand.authorize
    others = (it for it in SCHEMA.commands if it.authorize not in for_administrators)
    unchecked = {it.__struct_config__.tag for it in others if it not in checked}
    assert unchecked == NOT_CHECKED.keys(), f"for new commands, {REMEDY}"


def test_a_missing_permission_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(PauseRollout, "authorize", any_token)
    faults = (fault for seed in SEEDS for fault in random_history(seed, set()))
    assert "PauseRollout" in next(faults)


# Releases, whose rights depend on the files

TEAMS = ("a", "b")
APPLICATIONS = ("a", "a-web", "a-job", "b", "b-web", "b-job")


def random_proposal(rng: Random, team: str) -> dict[str, Any]:
    """Mostly about the team's own names, so that many are accepted."""

    def application() -> str:
        own = [each for each in APPLICATIONS if each.startswith(team)]
        return rng.choice(own if rng.random() < 0.8 else APPLICATIONS)

    def text() -> str:
        return rng.choice(("a: 1", "a: 2", "a: 3", "a: 4", "a: ["))

    repository = rng.choice((team, team, *TEAMS, "default"))
    apps = {application(), application()}
    claims = rng.choice((sorted(apps), [f"{team}*"], [f"{team}-*"], ["*"]))
    folders = {f"{app}/default.yaml": text() for app in sorted(apps)}
    spring = {f"{app}.yml": text() for app in sorted(apps)}
    spring |= {"application.yml": f"b: {rng.random()}", "registry.yaml": f"applications: {claims}"}
    guarded = folders | {"registry.yaml": "rollout: {approval: true}"}
    files = {
        "Files": rng.choice((folders, folders, spring, spring, spring, guarded)),
        "Repository": repository,
        "Only": rng.choice(([], [], [], [min(apps)])),
        **{flag: rng.random() < 0.4 for flag in ("Prune", "TakeOver", "Now")},
    }
    others = setting("c", text(), application()), rollback(application()), {"Remove": repository}
    return files if rng.random() < 0.7 else rng.choice(others)


async def first_fault_of_releases(seed: int, monkeypatch: pytest.MonkeyPatch) -> str:
    """Two teams send random proposals. Returns "" if each has changed only its own applications."""
    rng = Random(seed)
    store_release = ApplyRelease.apply
    faults = list[str]()
    accepted = 0
    team = ""

    def is_own(team: str, owner: Owner) -> bool:
        return owner[0] == "config" and owner[1].startswith(team)

    def served(tx: Transaction) -> list[object]:
        """A name that is not known has no row, so its result is compared too."""
        others = (app for app in APPLICATIONS if not app.startswith(team))
        return [revision_of(tx, served_release_of(tx, app)) for app in others]

    def watched(command: ApplyRelease, tx: Transaction) -> Any:
        old = rows_of(tx)
        before = served(tx)
        result = store_release(command, tx)
        faults.extend(foreign_changes(old, rows_of(tx), partial(is_own, team)))
        faults.extend(["the result of another team has changed"] * (served(tx) != before))
        return result

    monkeypatch.setattr(ApplyRelease, "apply", watched)
    async with guarded_agent() as agent:
        tokens = {each: await agent.token(key=f":read config/{each}:write") for each in TEAMS}
        for app in "a-web", "b-web":
            await follow(agent, app)
        for _ in range(150):
            team = rng.choice(("", *TEAMS * 4))  # "" may write all, and mixes the teams' names
            body = random_proposal(rng, team or rng.choice(TEAMS))
            status = await agent.status(APPLY, tokens.get(team, ROOT), body)
            if faults or status >= 500:
                return f"team {team} has sent {body}: {status} {faults}"
            accepted += status == 200
    assert accepted > 30
    return ""


@pytest.mark.parametrize("seed", range(2))
async def test_a_release_changes_only_the_applications_of_its_team(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await first_fault_of_releases(seed, monkeypatch) == ""


async def test_a_release_without_the_right_to_the_former_claims_is_noticed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Attempt, "validate_stored_right", lambda *_: None)
    assert "belongs to" in await first_fault_of_releases(0, monkeypatch)
