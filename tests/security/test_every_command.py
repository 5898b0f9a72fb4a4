"""Each command, sent to the server port, changes only what its token may write.

Only the effect is judged: which entries reach the log, and which rows they change.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import pytest
from msgspec.structs import fields, replace

from registry.agent.caller import Caller
from registry.calls.base import with_token
from registry.calls.state import CommandCall
from registry.errors import PermissionDenied, RegistryError
from registry.features.queries.state import QUERIES
from registry.state.base import Command, Refused, Transaction, WriteOrigin
from registry.state.catalog.commands import Deregister, DeregisterMember
from registry.state.level import FEATURE_LEVEL, FinishUpgrade, RaiseLevel
from registry.state.machine import COMMAND, SCHEMA, StateMachine, encode_command
from registry.state.sessions import SessionDestroy
from support.access.guarded import Guarded
from support.access.owners import Owner, Rows, foreign_changes, rows_of
from support.inputs.examples import examples
from support.inputs.families import REMEDY
from support.inputs.random_commands import session_id
from support.inputs.release_api import APPLY, apply, resume, rollback, setting

#: Tells the entries of a client from those of the leader's own tasks.
ORIGIN = WriteOrigin(client="127.0.0.1")

READS_ALL = dict.fromkeys(("key", "node", "service", "session", "query"), ":read")
#: Each narrow token may read everything, and write the names with this prefix.
WRITES = [
    ("service", "web"),
    ("service", "db"),
    ("node", "n1"),
    ("session", "n1"),
    ("key", "a/"),
    ("key", "config/db/"),
    ("query", "we"),
]

#: The examples of these modules are sent with each token, but would stop a real agent if applied.
DISRUPTIVE = ("acl", "backup", "cluster", "data_loss", "authority", "level")


class Effect(NamedTuple):
    old: Rows
    new: Rows


@pytest.fixture
def effects(monkeypatch: pytest.MonkeyPatch) -> list[Effect]:
    """The state before and after each log entry that a client has caused."""
    found: list[Effect] = []
    apply_entries = StateMachine.apply

    def one_by_one(machine: StateMachine, entries: Sequence[Any]) -> list[Any]:
        results = []
        for entry in entries:
            origin = entry.kind == COMMAND and SCHEMA.command_decoder.decode(entry.data).origin
            old = rows_of(machine.reader) if origin and origin.client == ORIGIN.client else None
            results += apply_entries(machine, [entry])
            if old is not None:
                found.append(Effect(old, rows_of(machine.reader)))
        return results

    monkeypatch.setattr(StateMachine, "apply", one_by_one)
    return found


def variants(command: Command, others: Sequence[Command]) -> Iterator[Command]:
    """The command, and copies in which one field is unset, or set as in another command."""
    yield command
    for field in fields(command):
        value = getattr(command, field.name)
        if field.name in Command.__struct_fields__:
            continue
        if value and isinstance(value, tuple):
            yield replace(command, **{field.name: ()})
        elif value and not field.required:
            yield replace(command, **{field.name: field.default})
        elif not value:
            kin = (it for it in others if isinstance(command, type(it)))
            values = {repr(found): found for it in kin if (found := getattr(it, field.name, None))}
            for other in list(values.values())[:3]:
                yield replace(command, **{field.name: other})


def faults_of(effect: Effect, writes: Owner | None) -> list[str]:
    def may_write(owner: Owner) -> bool:
        resource, name = ("key", f"config/{owner[1]}/") if owner[0] == "config" else owner
        return writes is not None and resource == writes[0] and name.lower().startswith(writes[1])

    faults = list(foreign_changes(*effect, may_write))
    # As in Consul, the id of a session is enough to store a query without a name.
    changed = {key for key, _ in effect.old.items() ^ effect.new.items()}
    if writes is None and not any(key.startswith(QUERIES.key()) for key in changed):
        faults.append("the log has grown")
    return faults


async def test_each_command_changes_only_what_its_token_may_write(
    agent: Guarded, effects: list[Effect]
) -> None:
    tokens: dict[str, Owner | None] = {"": None, await agent.token(**READS_ALL): None}
    for resource, prefix in WRITES:
        token = await agent.token(**READS_ALL | {resource: f":read {prefix}:write"})
        tokens[token] = resource, prefix
    history = examples(SCHEMA.commands)
    history += RaiseLevel(to=FEATURE_LEVEL), FinishUpgrade(to=FEATURE_LEVEL)
    missing = {it.__name__ for it in SCHEMA.commands} - {type(it).__name__ for it in history}
    assert not missing, REMEDY
    effects.clear()
    leader = Caller.of(agent.agent.node._facade, "").backend._server
    faults = {}
    entries = Counter[Owner | None]()
    async with agent.rpc() as server:
        for example in history:
            for command in variants(replace(example, origin=ORIGIN), history):
                for token, writes in tokens.items():
                    with suppress(RegistryError):
                        await CommandCall(command=command).send(with_token(server, token))
                    while effects:
                        entries[writes] += 1
                        if found := faults_of(effects.pop(), writes):
                            faults[type(command).__name__, writes] = command, found
            if not set(type(example).__module__.split(".")) & set(DISRUPTIVE):
                await leader.driver.propose(encode_command(example))
    assert not faults, "\n".join(map(str, faults.items()))
    assert all(entries[each] for each in WRITES)


async def test_the_owner_of_a_service_cannot_remove_its_node(agent: Guarded) -> None:
    await agent.register("db1", "mine")
    token = await agent.token(service="=mine:write")
    call = CommandCall(command=DeregisterMember(node="db1", service_id="mine"))
    async with agent.rpc() as server:
        with pytest.raises(PermissionDenied):
            await call.send(with_token(server, token))
    assert await agent.ok("GET catalog/node/db1")


def test_a_command_cannot_inherit_the_permission_for_another_effect() -> None:
    with pytest.raises(TypeError, match="Wider must declare `authorize`"):

        class Wider(Deregister, frozen=True):
            def apply(self, tx: Transaction) -> bool:
                return True


UNCHANGED = {"Node": "db1", "SkipNodeUpdate": True, "TaggedAddresses": {"a": "x" * 500_000}}


@pytest.mark.parametrize(
    ("line", "body"),
    [("PUT catalog/register", UNCHANGED), (f"PUT session/destroy/{session_id(0)}", None)],
    ids=["registration", "session"],
)
async def test_a_write_without_a_token_is_answered_without_the_log(
    agent: Guarded, effects: list[Effect], line: str, body: object
) -> None:
    await agent.register("db1", "db")
    assert await agent.ok(line, "", body) is True
    assert len(effects) == 1


async def test_a_write_without_a_token_is_refused_without_the_log(
    agent: Guarded, effects: list[Effect]
) -> None:
    async with agent.rpc() as server:
        result = await CommandCall(command=SessionDestroy(id="x", origin=ORIGIN)).send(server)
    assert isinstance(result, Refused)
    assert "UUID" in result.reason
    assert len(effects) == 0


async def test_a_release_of_a_reader_adds_nothing_to_the_log(
    agent: Guarded, effects: list[Effect]
) -> None:
    """The leader learns the permissions that a release needs only from its files."""
    for value in 1, 2:
        await apply(agent, served := {"web/default.yaml": f"a: {value}"})
    reader = await agent.token(**READS_ALL)
    effects.clear()
    others = {"README.md": "x"}, {"registry.yaml": "applications: []"}, {"web/default.yaml": "["}
    bodies = [
        {"Files": files, "Repository": repository, "Only": only, "Prune": prunes}
        for files in ({}, served, *others, *(served | each for each in others))
        for repository in ("default", "new")
        for only in ([], ["web"], ["none"])
        for prunes in (False, True)
    ]
    for body in *bodies, setting("a", "2"), rollback(), resume(), {"Remove": "new"}:
        await agent.send(APPLY, reader, body)
        assert len(effects) == 0, body
    await agent.ok(APPLY, body=setting("a", "3"))
    assert len(effects) == 1
