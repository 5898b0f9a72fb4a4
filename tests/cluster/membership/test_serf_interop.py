"""Members of this implementation and real Serf agents in one pool, on loopback addresses.

The agents run the `serf` program (Debian: package serf); without it these tests are skipped.
"""

import asyncio
import itertools
import json
import shutil
import signal
import subprocess
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pytest

from registry.errors import Unavailable
from registry.membership.serf.queries import NewQuery
from registry.membership.serf.values import (
    MemberEvent,
    QueryAnswer,
    QueryEvent,
    SerfEvent,
    UserEvent,
)
from registry.membership.settings import PoolSettings
from registry.membership.shell.pool import GossipPool
from registry.testing.ports import free_ports
from registry.values.encryption.gossip_keys import KeyOperation
from registry.values.members import MemberStatus
from support.gossip.gossip_profiles import SERF_LOCAL
from support.timing.waiting import until

SERF = shutil.which("serf")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(SERF is None, reason="the program serf is not installed"),
]

KEY = b"0123456789abcdef"
NEW_KEY = b"f" * 32


#: Later answers are lost. The default of this profile, 1.6 s, is too short on a busy machine.
QUERY_TIMEOUT_MS = 5000

_hosts = itertools.count(20)

HANDLER = """#!/bin/sh
payload=$(cat)
echo "$SERF_EVENT $SERF_USER_EVENT$SERF_QUERY_NAME $payload" >> {log}
if [ "$SERF_EVENT" = query ]; then printf 'I am %s' "$SERF_SELF_NAME"; fi
"""


def free_address() -> tuple[str, int]:
    """Return a loopback host that no other member uses, and a free port on it."""
    host = f"127.0.0.{next(_hosts) % 200 + 20}"
    return host, free_ports(1, host)[0]


@dataclass
class Agent:
    """A real Serf agent."""

    name: str
    address: tuple[str, int]
    rpc: str
    log: Path
    process: asyncio.subprocess.Process

    @property
    def where(self) -> str:
        return f"{self.address[0]}:{self.address[1]}"

    async def run(self, *arguments: str) -> str:
        """Run a serf command against this agent and return its output."""
        assert SERF is not None
        verb, *rest = arguments
        process = await asyncio.create_subprocess_exec(
            SERF,
            verb,
            f"-rpc-addr={self.rpc}",
            *rest,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        output, _ = await process.communicate()
        return output.decode()

    async def statuses(self) -> dict[str, str]:
        """Return the status of each member as this agent sees it."""
        output = await self.run("members", "-format=json")
        try:
            members = json.loads(output)["members"] or []
        except ValueError:
            return {}
        return {member["name"]: member["status"] for member in members}

    def heard(self) -> list[str]:
        """Return the events that its event handler received."""
        return self.log.read_text().splitlines() if self.log.exists() else []

    def sees(self, name: str, status: str) -> Callable[[], Awaitable[bool]]:
        async def check() -> bool:
            return (await self.statuses()).get(name) == status

        return check


@asynccontextmanager
async def serf_agent(
    name: str, directory: Path, *options: str, key: bytes | None = None
) -> AsyncIterator[Agent]:
    assert SERF is not None
    address = free_address()
    rpc = free_address()
    log = directory / f"{name}.events"
    script = directory / f"{name}.sh"
    script.write_text(HANDLER.format(log=log))
    script.chmod(0o700)
    command = [
        SERF,
        "agent",
        f"-node={name}",
        f"-bind={address[0]}:{address[1]}",
        f"-rpc-addr={rpc[0]}:{rpc[1]}",
        "-profile=local",
        f"-event-handler=user,query={script}",
        *options,
    ]
    if key is not None:
        ring = directory / f"{name}.keyring"
        ring.write_text(json.dumps([b64encode(key).decode()]))
        command.append(f"-keyring-file={ring}")
    with (directory / f"{name}.log").open("wb") as output:
        process = await asyncio.create_subprocess_exec(
            *command, stdout=output, stderr=subprocess.STDOUT
        )
    agent = Agent(name, address, f"{rpc[0]}:{rpc[1]}", log, process)
    try:
        await until(agent.sees(name, "alive"), f"agent {name} is up")
        yield agent
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


@dataclass
class Ours:
    """A member of this implementation, and all events that it has delivered."""

    pool: GossipPool
    heard: list[SerfEvent]
    tasks: list[asyncio.Task[None]]

    @property
    def where(self) -> str:
        host, port = self.pool.address
        return f"{host}:{port}"

    def crash(self) -> None:
        """Stop without leaving."""
        for task in self.tasks:
            task.cancel()

    def sees(self, name: str, status: MemberStatus) -> Callable[[], bool]:
        def check() -> bool:
            found = {member.name: member.status for member in self.pool.members()}
            return found.get(name) is status

        return check

    async def hears(self, kind: str, name: str) -> None:
        """Wait for a member event. It reaches listeners after the list of members has changed."""

        def check() -> bool:
            events = (event for event in self.heard if isinstance(event, MemberEvent))
            return (kind, name) in ((event.kind.value, event.member.name) for event in events)

        await until(check, f"{kind} of {name}")


@asynccontextmanager
async def our_member(
    name: str, *, key: bytes | None = None, files: Path | None = None, port: int = 0, host: str = ""
) -> AsyncIterator[Ours]:
    profile = SERF_LOCAL
    pool = GossipPool(
        PoolSettings(
            name=name,
            tags={"role": "ours"},
            bind=(host or free_address()[0], port),
            swim=profile.swim,
            serf=msgspec.structs.replace(profile.serf, leave_propagate_delay_ms=500),
            keys=(key,) if key else (),
            keyring_file=files / f"{name}.keyring" if files else None,
            snapshot_file=files / f"{name}.snapshot" if files else None,
        )
    )
    await pool.start()
    heard: list[SerfEvent] = []

    async def listen() -> None:
        with pool.listen() as stream:
            async for event in stream:
                heard.append(event)
                if isinstance(event, QueryEvent):
                    pool.respond(event, f"I am {name}".encode())

    async with asyncio.TaskGroup() as group:
        ours = Ours(pool, heard, [group.create_task(listen()), group.create_task(pool.run())])
        try:
            yield ours
        finally:
            ours.crash()


@pytest.fixture(params=[None, KEY], ids=["plain", "encrypted"])
def key(request: pytest.FixtureRequest) -> bytes | None:
    found: bytes | None = request.param
    return found


@pytest.mark.essential
async def test_both_implementations_share_a_pool(tmp_path: Path, key: bytes | None) -> None:
    """Test joins, events, queries and leaves in both directions."""
    async with AsyncExitStack() as stack:
        alpha = await stack.enter_async_context(serf_agent("alpha", tmp_path, key=key))
        beta = await stack.enter_async_context(
            serf_agent("beta", tmp_path, "-tag=role=db", key=key)
        )
        gamma = await stack.enter_async_context(our_member("gamma", key=key))
        delta = await stack.enter_async_context(our_member("delta", key=key))

        assert await gamma.pool.join([alpha.where]) == 1
        assert "Successfully joined" in await beta.run("join", gamma.where)
        assert "Successfully joined" in await alpha.run("join", delta.where)
        names = ("alpha", "beta", "gamma", "delta")
        for name in names:
            for agent in (alpha, beta):
                await until(agent.sees(name, "alive"), f"{agent.name} sees {name}")
            for ours in (gamma, delta):
                await until(ours.sees(name, MemberStatus.ALIVE), f"we see {name}")
        tags = {member.name: member.tags for member in gamma.pool.members()}
        assert tags["beta"] == {"role": "db"}
        assert "role=ours" in await beta.run("members", "-name=gamma")

        await events_both_ways(alpha, beta, gamma, delta)
        await queries_both_ways(alpha, beta, gamma)

        await gamma.pool.leave()
        for agent in (alpha, beta):
            await until(agent.sees("gamma", "left"), f"{agent.name} sees gamma left")
        await beta.run("leave")
        await until(delta.sees("beta", MemberStatus.LEFT), "we see beta left")
        await delta.hears("member-leave", "beta")
        await delta.hears("member-leave", "gamma")


async def events_both_ways(alpha: Agent, beta: Agent, gamma: Ours, delta: Ours) -> None:
    gamma.pool.user_event("deploy", b"release 42")
    for agent in (alpha, beta):
        await until(
            lambda agent=agent: "user deploy release 42" in agent.heard(),
            f"{agent.name} hears our event",
        )
    await alpha.run("event", "-coalesce=false", "restart", "now")
    for ours in (gamma, delta):
        await until(
            lambda ours=ours: any(
                isinstance(event, UserEvent) and (event.name, event.payload) == ("restart", b"now")
                for event in ours.heard
            ),
            "we hear their event",
        )


async def queries_both_ways(alpha: Agent, beta: Agent, gamma: Ours) -> None:
    """Run all queries at the same time, since each takes until its timeout.

    So several share a Lamport time.
    """
    options = ("-format=json", f"-timeout={QUERY_TIMEOUT_MS}ms")
    async with asyncio.TaskGroup() as group:
        asked = group.create_task(answers_to(gamma, wants_acks=True, relay_factor=1))
        filtered = group.create_task(alpha.run("query", *options, "-tag=role=db", "who"))
        reply = group.create_task(alpha.run("query", *options, "who"))
        reached = group.create_task(beta.run("reachability"))
    names = ("alpha", "beta", "gamma", "delta")
    acknowledged = {answer.node for answer in asked.result() if answer.is_ack}
    answered = {answer.node: answer.payload for answer in asked.result() if not answer.is_ack}
    assert acknowledged == set(names)
    assert answered == {name: f"I am {name}".encode() for name in names}
    assert list(json.loads(filtered.result())["Responses"]) == ["beta"]
    replied = json.loads(reply.result())
    assert sorted(replied["Acks"]) == sorted(names)
    assert replied["Responses"] == {name: f"I am {name}" for name in names}
    assert "Successfully contacted all live nodes" in reached.result()


async def answers_to(
    asker: Ours,
    *,
    wants_acks: bool = False,
    relay_factor: int = 0,
) -> list[QueryAnswer]:
    question = asker.pool.query(
        NewQuery(
            name="who",
            wants_acks=wants_acks,
            relay_factor=relay_factor,
            timeout_ms=QUERY_TIMEOUT_MS,
        )
    )
    return [answer async for answer in question]


async def test_a_killed_agent_fails_and_can_be_removed(tmp_path: Path, key: bytes | None) -> None:
    async with AsyncExitStack() as stack:
        alpha = await stack.enter_async_context(serf_agent("alpha", tmp_path, key=key))
        beta = await stack.enter_async_context(serf_agent("beta", tmp_path, key=key))
        gamma = await stack.enter_async_context(our_member("gamma", key=key))
        assert await gamma.pool.join([alpha.where, beta.where]) == 2
        await until(alpha.sees("beta", "alive"), "they see each other")

        beta.process.send_signal(signal.SIGKILL)
        await until(gamma.sees("beta", MemberStatus.FAILED), "we see beta failed")
        await gamma.hears("member-failed", "beta")
        await until(alpha.sees("beta", "failed"), "alpha sees beta failed")

        await gamma.pool.force_leave("beta")
        await until(alpha.sees("beta", "left"), "alpha sees beta left")
        await until(gamma.sees("beta", MemberStatus.LEFT), "we see beta left")


def names_alpha(snapshot: Path) -> bool:
    return snapshot.exists() and "alive: alpha" in snapshot.read_text()


async def test_a_crashed_member_rejoins_with_the_same_name(
    tmp_path: Path, key: bytes | None
) -> None:
    host, port = free_address()
    async with AsyncExitStack() as stack:
        alpha = await stack.enter_async_context(serf_agent("alpha", tmp_path, key=key))
        beta = await stack.enter_async_context(serf_agent("beta", tmp_path, key=key))
        await alpha.run("join", beta.where)
        async with our_member("gamma", key=key, files=tmp_path, host=host, port=port) as gamma:
            await gamma.pool.join([alpha.where])
            await until(beta.sees("gamma", "alive"), "beta sees gamma")
            await until(
                lambda: names_alpha(tmp_path / "gamma.snapshot"),
                "the snapshot file names a member to rejoin",
            )
            gamma.crash()
        for agent in (alpha, beta):
            await until(agent.sees("gamma", "failed"), f"{agent.name} sees gamma failed")
        await alpha.run("force-leave", "gamma")
        await until(beta.sees("gamma", "left"), "beta sees gamma left")

        # It rejoins from its snapshot file, without a join address, and refutes the claim that it
        # left.
        async with our_member("gamma", key=key, files=tmp_path, host=host, port=port) as gamma:
            for agent in (alpha, beta):
                await until(agent.sees("gamma", "alive"), f"{agent.name} sees gamma again")
            await gamma.hears("member-join", "alpha")
            await gamma.pool.leave()
            for agent in (alpha, beta):
                await until(agent.sees("gamma", "left"), f"{agent.name} sees gamma left")


async def test_both_implementations_can_rotate_keys(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        alpha = await stack.enter_async_context(serf_agent("alpha", tmp_path, key=KEY))
        gamma = await stack.enter_async_context(our_member("gamma", key=KEY, files=tmp_path))
        assert await gamma.pool.join([alpha.where]) == 1
        await until(alpha.sees("gamma", "alive"), "alpha sees gamma")

        assert (await gamma.pool.change_keys(KeyOperation.INSTALL, NEW_KEY)).is_complete
        assert (await gamma.pool.change_keys(KeyOperation.USE, NEW_KEY)).is_complete
        assert (await gamma.pool.change_keys(KeyOperation.REMOVE, KEY)).is_complete
        listed = await gamma.pool.change_keys(KeyOperation.LIST)
        new = b64encode(NEW_KEY).decode()
        assert listed.is_complete
        assert (listed.keys, listed.primary_keys) == ({new: 2}, {new: 2})
        assert json.loads((tmp_path / "gamma.keyring").read_text()) == [new]

        old = b64encode(KEY).decode()
        for option in (f"-install={old}", f"-use={old}", f"-remove={new}"):
            assert "success" in (await alpha.run("keys", option)).lower()
        assert (await gamma.pool.change_keys(KeyOperation.LIST)).keys == {old: 2}
        refused = await gamma.pool.change_keys(KeyOperation.REMOVE, KEY)
        assert refused.errors == 2
        assert "primary key" in refused.messages["alpha"]


async def test_members_with_different_keys_cannot_join(tmp_path: Path) -> None:
    async with (
        serf_agent("alpha", tmp_path, key=KEY) as alpha,
        our_member("gamma", key=NEW_KEY) as gamma,
    ):
        with pytest.raises(Unavailable, match="Failed to join"):
            await gamma.pool.join([alpha.where])
        assert "gamma" not in await alpha.statuses()


async def test_the_second_member_with_a_name_exits(tmp_path: Path) -> None:
    """The pool already has a member "gamma". A second one learns of the conflict and exits."""
    async with AsyncExitStack() as stack:
        alpha = await stack.enter_async_context(serf_agent("alpha", tmp_path))
        beta = await stack.enter_async_context(serf_agent("beta", tmp_path))
        gamma = await stack.enter_async_context(our_member("gamma"))
        await gamma.pool.join([alpha.where, beta.where])
        await until(alpha.sees("gamma", "alive"), "alpha sees gamma")
        impostor = await stack.enter_async_context(serf_agent("gamma", tmp_path))
        await impostor.run("join", alpha.where)
        await until(lambda: impostor.process.returncode is not None, "the impostor goes")
        assert gamma.pool.local_member().status is MemberStatus.ALIVE
        assert (await alpha.statuses())["gamma"] == "alive"
