"""Beside each agent, a caller follows one service in every way, and compares with the oracle."""

import asyncio
import re
import socket
from contextlib import suppress
from functools import cache

import dns.message
from dns.rcode import Rcode

from registry.runtime.tasks import is_set_within
from simulation.cluster.agent import Agent
from simulation.cluster.http import HttpClient, Reply
from simulation.discovery.oracle import BY_DNS, Duty, Oracle, State, is_up
from simulation.discovery.programs import NETWORK, Program
from simulation.discovery.site import Site
from simulation.world.sockets import Socket

_HEALTH = "/v1/health/service/{}?passing"

#: Once they were answered, these must be answered whatever happens to the servers.
_QUESTIONS = (
    BY_DNS,
    "{}.query.consul",
    f"{_HEALTH}&cached",
    "/v1/query/{}/execute?cached",
)

#: So must the cached watch at a client agent. After an error, the caller keeps the last answer.
_WATCHES = tuple(f"{_HEALTH}{mode}&wait=5m" for mode in ("", "&stale", "&consistent", "&cached"))

#: The mean pause between questions while no watch has news. Several callers ask for each service.
_PAUSE_S = 8

#: The default timeout of a resolver.
_PATIENCE_S = 5

# Real parsers would take longer than the agent.
_IN_JSON = re.compile(rb'"Address": ?"%b(\d+)"' % re.escape(NETWORK).encode())
_IN_DNS = re.compile(b"\0\4%b(.)" % socket.inet_aton(f"{NETWORK}0")[:3], re.DOTALL)

#: The numbers of the listed programs, or an error.
Answer = set[int] | str


@cache
def _packet(name: str) -> bytes:
    return dns.message.make_query(name, "A", id=1, use_edns=0, payload=4096).to_wire()


def _answer(reply: Reply) -> Answer:
    if reply.status != 200:
        return f"status {reply.status} {reply.body!r}"
    return set(map(int, _IN_JSON.findall(reply.body)))


class Caller:
    def __init__(self, site: Site, oracle: Oracle, agent: Agent, service: str) -> None:
        self._site = site
        self._oracle = oracle
        self._agent = agent
        self._service = service
        self._rng = site.scheduler.rng(f"caller {agent.name}")
        self._http = HttpClient()
        self._news = asyncio.Event()
        self._has_begun = False
        self._process: object = None
        self._tasks: list[asyncio.Task[None]] = []
        self._answers: dict[str, set[int]] = {}  # the last one to each question and watch
        self._answered: set[str] = set()  # the agent must still have an answer to these
        self._ran_until_s = 0.0  # when the agent was last seen running
        self._indexes = dict.fromkeys(_WATCHES, 0)

    def begin(self) -> None:
        self._has_begun = True

    def _duties(self) -> list[tuple[Program, Duty]]:
        return [each for each in self._oracle.duties.items() if each[0].service == self._service]

    def look(self) -> None:
        """Follow the agent's restarts, and apply the duties whose bound has passed."""
        agent = self._agent
        process = agent.process if agent.is_running and self._has_begun else None
        if process is not self._process:
            self._process = process
            self._reconnect()
        if process:
            self._ran_until_s = self._site.scheduler.now_s
        for program, duty in self._duties():
            if agent not in duty.binds and self._oracle.is_due(program, agent):
                duty.binds.add(agent)
                self._news.set()
                for watch in filter(self._answers.__contains__, _WATCHES):
                    self._judge(watch, self._answers[watch])

    def difference(self) -> str:
        """The first way in which the last answers are not the truth, or ""."""
        for program, duty in self._duties() if self._process else ():
            if not self._oracle.will_bind(program):
                continue
            for question in (*_QUESTIONS, *_WATCHES):
                answer = self._answers.get(question, ())
                if duty.is_gone == (program.number in answer):
                    self._news.set()
                    return self._describe(question, program)
        return ""

    def _reconnect(self) -> None:
        for task in self._tasks:
            task.cancel()
        for _, duty in self._duties():  # the last second may not have reached the disk
            duty.binds_early -= {(self._agent, each) for each in (*_QUESTIONS, *_WATCHES)}
        self._http = HttpClient()
        self._tasks = []
        if self._process:
            if not self._oracle.has_stored_answers(self._ran_until_s):
                self._answered.clear()
            loops = self._keep_asking(), *map(self._watch, _WATCHES)
            self._tasks = [self._site.tester.spawn(each) for each in loops]

    async def _keep_asking(self) -> None:
        while True:
            self._news.clear()
            for question in _QUESTIONS:
                ask = self._get if question.startswith("/") else self._resolve
                is_defined = self._site.has_queries
                may_deny = self._oracle.may_deny(self._agent)
                answer = await ask(question.format(self._service))
                if may_deny and not answer:
                    continue  # the warm-up may have held the reply, after the catalog was read
                if "query" not in question or (is_defined and self._site.has_queries):
                    self._receive(question, answer)
            await is_set_within(self._news, self._rng.uniform(0, 2 * _PAUSE_S))
            await asyncio.sleep(self._rng.uniform(0, 0.2))

    async def _get(self, path: str) -> Answer:
        return _answer(await self._http(self._agent, "GET", path, limit_s=_PATIENCE_S))

    async def _resolve(self, name: str) -> Answer:
        with Socket(self._site.tester, socket.SOCK_DGRAM) as sock, suppress(TimeoutError):
            sock.bind(("", 0))
            sock.sendto(_packet(name), (self._agent.ip, 8600))
            async with asyncio.timeout(_PATIENCE_S):
                packet, _ = await sock.take()
            if (code := packet[3] & 15) not in (Rcode.NOERROR, Rcode.NXDOMAIN):
                return Rcode(code).name
            return set(map(ord, _IN_DNS.findall(packet)))
        return "no reply"

    async def _watch(self, watch: str) -> None:
        while True:
            path = f"{watch.format(self._service)}&index={self._indexes[watch]}"
            reply = await self._http(self._agent, "GET", path, limit_s=400)
            if isinstance(answer := _answer(reply), str):
                if reply.status:  # else its connection has broken
                    self._receive(watch, answer)
                await asyncio.sleep(self._rng.uniform(1, 3))
                continue
            index = int(reply.headers[b"x-consul-index"])
            self._indexes[watch] = index if index >= self._indexes[watch] else 0
            if answer != self._answers.get(watch):
                self._news.set()
            self._receive(watch, answer)

    def _receive(self, question: str, answer: Answer) -> None:
        if not isinstance(answer, str):
            self._answered.add(question)
            if answer != self._answers.get(question):
                self._keep(question, answer)
        self._judge(question, answer)

    def _judge(self, question: str, answer: Answer) -> None:
        self._site.scheduler.counts["answers judged"] += 1
        if self._violation(question, answer) and not self._oracle.may_deny(self._agent):
            self._oracle.look()  # the facts may have changed a moment ago
            if violation := self._violation(question, answer):
                self._site.fail(*violation)

    def _keep(self, question: str, answer: set[int]) -> None:
        self._site.note("answers changed", f"{self._agent.name} {question} {sorted(answer)}")
        # A first answer shows no start: it may list a program whose death is still unreported.
        added = answer - self._answers.get(question, answer)
        self._answers[question] = answer
        for program, duty in self._duties():
            if program.number in added and duty.state is State.WORKS and not duty.is_return:
                duty.binds_early.add((self._agent, question))

    def _violation(self, question: str, answer: Answer) -> tuple[str, str] | None:
        for program, duty in self._duties():
            if self._agent not in duty.binds and (self._agent, question) not in duty.binds_early:
                continue
            if isinstance(answer, str):
                if not duty.is_gone and self._must_answer(question):
                    return "no answer", f"{answer} from {self._describe(question, program)}"
            elif duty.is_gone == (program.number in answer):
                rule = "dead instance" if duty.is_gone else "missing instance"
                return rule, f"{sorted(answer)} from {self._describe(question, program)}"
        return None

    def _must_answer(self, question: str) -> bool:
        agent = self._agent
        oracle = self._oracle
        outlasts = question in _QUESTIONS or ("cached" in question and "server" not in agent.keys)
        is_kept = outlasts and question in self._answered
        if not (is_kept or oracle.has_steady_leader(agent)):
            return False
        return agent.process is self._process and is_up(agent) and not oracle.may_fail(agent)

    def _describe(self, question: str, program: Program) -> str:
        duty = self._oracle.duties[program]
        asked = question.format(self._service)
        fact = f"{program} {duty.state.value} since {duty.since_s:.1f} s"
        return f"{asked} at {self._agent.name}, but {fact}"
