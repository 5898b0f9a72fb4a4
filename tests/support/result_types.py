"""Mistakes with the results of queries, commands and HTTP requests, which `make types` must find.

This code never runs. Each `type: ignore` names the error that mypy must report on its line. Strict
mypy fails on an unused comment, so a result that becomes `Any` fails here.
"""

from typing import assert_type

from registry.agent import reads
from registry.agent.api.actor import Actor
from registry.agent.caller import Caller
from registry.api_objects.operator import VerdictObject
from registry.calls.self_checks import AllFindingsCall
from registry.cli.on_call import reader as on_call
from registry.cli.on_call.out_of_service import read_drains
from registry.cli.release.outcomes import Follower
from registry.cli.responses import decode
from registry.client import Response
from registry.http.api import ApiRequest, ApiResponse
from registry.http.endpoints.kv import entry_object
from registry.http.reads import JsonList, ask, respond
from registry.http.requests.targets import write, write_or_try
from registry.server.host import ReplicatedState
from registry.state.base import Command, Query, ReadOptions, ReadResult, Refused, Transaction
from registry.state.key_listings import KvList
from registry.state.kv import KvEntry, KvGet
from registry.state.sessions import SessionCreate, SessionInfo, SessionList
from registry.storage.store import Reader
from registry.values.session import Session


async def misspelt_field_in_a_handler(request: ApiRequest, query: KvGet) -> object:
    entry = (await ask(request, query)).value
    assert entry is not None
    assert_type(entry.flags, int)
    return entry.flag  # type: ignore[attr-defined]


async def misspelt_field_of_a_command(request: ApiRequest, command: SessionCreate) -> object:
    session = await write(request, command)
    assert_type(session.node, str)
    return session.nod  # type: ignore[attr-defined]


async def key_handler_without_a_missing_key(request: ApiRequest, query: KvGet) -> None:
    async def forgets(result: ReadResult[KvEntry | None]) -> ApiResponse:
        return ApiResponse(200, result.value.value)  # type: ignore[union-attr]

    async def denies(result: ReadResult[KvEntry]) -> ApiResponse:
        return ApiResponse(200, result.value.value)

    await respond(request, query, forgets)
    await respond(request, query, denies)  # type: ignore[arg-type]


async def rows_of_another_query(request: ApiRequest, keys: KvList) -> None:
    await respond(request, keys, JsonList(entry_object))
    await respond(request, SessionList(), JsonList(entry_object))  # type: ignore[misc]


async def pages_taken_for_a_list(request: ApiRequest, query: KvList) -> int:
    result = await ask(request, query, takes_pages=True)
    return len(result.value)  # type: ignore[arg-type]


async def undeclared_result(request: ApiRequest, query: Query) -> object:
    return (await ask(request, query)).value.flags  # type: ignore[attr-defined]


class WrongQuery(Query[int], frozen=True):
    def run(self, reader: Reader) -> tuple[int, int | None]:  # type: ignore[override]
        return 1, None


class WrongCommand(Command[int], frozen=True):
    def apply(self, tx: Transaction) -> str:  # type: ignore[override]
        return ""


async def reads_keep_the_type(caller: Caller, query: KvGet, options: ReadOptions) -> None:
    assert_type((await caller.read(query, options)).value, KvEntry | None)
    assert_type((await reads.read(caller, query, options)).value, KvEntry | None)
    assert_type((await reads.read_cached(caller, query, options)).result.value, KvEntry | None)
    assert_type((await caller.views.open(query, "")).result.value, KvEntry | None)


async def forgotten_token(request: ApiRequest, query: KvGet, command: SessionCreate) -> None:
    agent = request.agent
    await agent.write(command)  # type: ignore[attr-defined]
    await agent.permissions()  # type: ignore[attr-defined]
    await reads.read(agent, query, request.options)  # type: ignore[arg-type]
    await agent.servers.backend.read(query, request.options)  # type: ignore[call-arg]
    await agent.servers.backend.write(command)  # type: ignore[call-arg]
    await agent.servers.backend.ask(AllFindingsCall())  # type: ignore[call-arg]
    Caller.of(agent)  # type: ignore[call-arg]


async def writes_keep_the_type(
    request: ApiRequest, state: ReplicatedState, command: SessionCreate
) -> None:
    assert_type(await request.caller.write(command), Session | Refused)
    assert_type(await state.propose(command), Session | Refused)
    assert_type(await write_or_try(request, command), Session | None)


async def plugins_keep_the_type(actor: Actor, query: SessionInfo, command: SessionCreate) -> None:
    assert_type((await actor.fetch(query)).value, list[Session])
    assert_type(await actor.write(command), Session)


def misspelt_field_in_status(reader: on_call.Reader) -> object:
    drain = read_drains(reader)[0]
    assert_type(drain.expires_at, str)
    return drain.expires  # type: ignore[attr-defined]


def misspelt_field_in_release_wait(follower: Follower) -> object:
    standing = follower.wait(()).value.applications[0]
    assert_type(standing.paused, bool)
    return standing.pause  # type: ignore[attr-defined]


def misspelt_key_of_a_response(answer: Response) -> object:
    verdict = decode(answer.json(), VerdictObject)
    assert_type(verdict["OK"], bool)
    return verdict["Ok"]  # type: ignore[typeddict-item]
