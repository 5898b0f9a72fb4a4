"""An agent with access control that denies by default, and tokens for it.

    async with guarded_agent() as agent:
        token = await agent.token(key="app/:write =app/frozen:read", operator="read")
        assert await agent.status("PUT kv/other", token) == 403

`guarded_thread` is the same agent for tests that are not async. A request is "METHOD PATH"; a path
that does not start with a slash is below `/v1/`. Its token is `ROOT`, unless the test gives one.
"""

import asyncio
import itertools
import json
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple

import httpx

from registry.calls.base import CallTarget
from registry.cli.main import main
from registry.rpc.pool import Pool
from registry.rpc.stream import Hello
from registry.testing.agent_thread import agent_thread
from registry.testing.in_process import InProcessAgent, agent_in_process
from registry.testing.process import wait_until
from support.timing.waiting import until

#: The master token. Tests for leaks search for its first word, and for its last 12 hex digits.
ROOT = "secret-of-the-master-0d3f6c2b7e41"
AS_ROOT = {"X-Consul-Token": ROOT}
ACL = {"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT, "agent": ROOT}}

_numbers = itertools.count()


def rules(**by_resource: str) -> str:
    """Return the text of a policy. Spaces separate the rules for one resource.

    key="app/:read"     a prefix; ":read" covers all names
    key="=app/a:deny"   exactly this name
    operator="read"     a resource without names
    """
    return "\n".join(
        _rule(resource, each) for resource, text in by_resource.items() for each in text.split()
    )


def _rule(resource: str, text: str) -> str:
    name, has_name, access = text.rpartition(":")
    if not has_name:
        return f'{resource} = "{access}"'
    block = resource if name.startswith("=") else f"{resource}_prefix"
    return f'{block} "{name.removeprefix("=")}" {{ policy = "{access}" }}'


class Issued(NamedTuple):
    """A token, with the id and the name of its first policy."""

    secret: str
    accessor: str
    policy: str
    policy_name: str

    @classmethod
    def of(cls, token: Mapping[str, Any]) -> Issued:
        policy = token["Policies"][0]
        return cls(token["SecretID"], token["AccessorID"], policy["ID"], policy["Name"])

    @property
    def headers(self) -> dict[str, str]:
        return {"X-Consul-Token": self.secret}


def _policies(texts: Sequence[str]) -> list[dict[str, str]]:
    return [{"Name": f"p{next(_numbers)}", "Rules": text} for text in texts or [""]]


def _method_and_url(line: str) -> tuple[str, str]:
    method, path = line.split(" ", 1)
    return method, path if path.startswith("/") else f"/v1/{path}"


class Guarded:
    """Sends requests with a token to one agent."""

    def __init__(self, agent: InProcessAgent) -> None:
        self.agent = agent
        self.http = agent.http
        self.ports = agent.node.config.ports

    async def send(self, line: str, token: str = ROOT, body: object = None) -> httpx.Response:
        """Send a request, with `body` as JSON."""
        headers = {"X-Consul-Token": token}
        return await self.http.request(*_method_and_url(line), headers=headers, json=body)

    async def status(self, line: str, token: str = ROOT, body: object = None) -> int:
        return (await self.send(line, token, body)).status_code

    async def ok(self, line: str, token: str = ROOT, body: object = None) -> Any:
        """Send a request that must succeed, and return its JSON."""
        answer = await self.send(line, token, body)
        assert answer.status_code == 200, f"{line}: {answer.status_code} {answer.text}"
        return answer.json() if answer.content else None

    async def until(self, path: str, holds: Callable[[Any], object] = bool) -> Any:
        """Return the JSON of a path as soon as it meets the condition."""

        async def is_met() -> bool:
            answer = await self.send(f"GET {path}")
            return answer.status_code == 200 and bool(holds(answer.json()))

        await until(is_met, path)
        return await self.ok(f"GET {path}")

    async def issue(self, *texts: str, **fields: str) -> Issued:
        """Create a token with these fields, and with one policy for each text of rules."""
        links = [{"ID": (await self.ok("PUT acl/policy", body=p))["ID"]} for p in _policies(texts)]
        return Issued.of(await self.ok("PUT acl/token", body={"Policies": links, **fields}))

    async def token(self, **by_resource: str) -> str:
        """Return the secret of a new token with these `rules`."""
        return (await self.issue(rules(**by_resource))).secret

    async def change(self, token: str, **by_resource: str) -> None:
        """Replace the `rules` in the policy of a token."""
        issued = Issued.of(await self.ok("GET acl/token/self", token))
        policy = {"Name": issued.policy_name, "Rules": rules(**by_resource)}
        await self.ok(f"PUT acl/policy/{issued.policy}", body=policy)

    async def register(self, node: str, service: str, **more: object) -> None:
        check = {"Name": f"{service}-check", "ServiceID": service, "Status": "passing"}
        body = {"Node": node, "Address": "10.0.0.1", "Service": {"Service": service}}
        await self.ok("PUT catalog/register", body={**body, "Check": check, **more})

    async def is_ready(self) -> bool:
        """The agent may register its node before the leader adds the check that sessions need."""
        return "serfHealth" in (await self.send("GET health/state/any")).text

    async def run_command(self, token: str, name: str, *words: str) -> int:
        """Run a command such as "acl explain" against the agent, and return its exit status."""
        flags = [f"-http-addr=127.0.0.1:{self.ports.http}", f"-token={token}"]
        return await asyncio.to_thread(main, [*name.split(), *flags, *words])

    @asynccontextmanager
    async def rpc(self) -> AsyncIterator[CallTarget]:
        """A stranger's connection to the server port."""
        pool = Pool(Hello(self.agent.node.config.datacenter, "stranger"))
        async with asyncio.TaskGroup() as group:
            running = group.create_task(pool.run())
            yield await pool.connect(f"127.0.0.1:{self.ports.server}")
            running.cancel()


@asynccontextmanager
async def guarded_agent(
    plugins: Mapping[str, object] | None = None,
    arguments: Sequence[str] = ("-dev",),
    data_dir: Path | None = None,
    selection: Mapping[str, object] | None = None,
    tokens: Mapping[str, str] | None = None,
    **config: object,
) -> AsyncIterator[Guarded]:
    """Run an agent with these configuration keys. With `-dev`, wait until it is in the catalog.

    `selection` is the section `plugins`. `tokens` are those of `acl.tokens` beside the master's;
    by default the agent's token is `ROOT`. The key `acl` replaces that whole section.
    """
    acl = ACL if tokens is None else ACL | {"tokens": {"master": ROOT, **tokens}}
    settings = {"acl": acl, "plugins": selection or {}, **config}
    async with agent_in_process(
        plugins, config=settings, arguments=arguments, data_dir=data_dir
    ) as agent:
        guarded = Guarded(agent)
        if "-dev" in arguments:
            await until(guarded.is_ready)
        yield guarded


class HttpReply(NamedTuple):
    status: int
    headers: dict[str, str]
    text: str  # the body as Latin-1

    def json(self) -> Any:
        return json.loads(self.text)


class GuardedThread(NamedTuple):
    """`Guarded` for tests that are not async. Several threads may use it at once."""

    name: str
    address: str
    idle: list[HTTPConnection]

    @contextmanager
    def _connection(self, *, keep: bool) -> Iterator[HTTPConnection]:
        found = self.idle.pop() if keep and self.idle else HTTPConnection(self.address, timeout=30)
        with ExitStack() as stack:
            yield stack.enter_context(closing(found))
            if keep:
                stack.pop_all()
                self.idle.append(found)

    def send(self, line: str, token: str = ROOT, body: Any = None) -> HttpReply:
        """Send a text unchanged, other bodies as JSON. Read only the start of an endless answer."""
        method, url = _method_and_url(line)
        data = body if isinstance(body, str | None) else json.dumps(body)
        is_endless = url.startswith(("/v1/stream", "/v1/agent/monitor", "/v1/agent/metrics/stream"))
        with self._connection(keep=not is_endless) as connection:
            connection.request(
                method,
                url,
                (data or "").encode() or None,
                {"X-Consul-Token": token} if token else {},
            )
            with connection.getresponse() as response:
                read = b""
                if response.status == 200 and url.startswith("/v1/stream"):
                    while (more := response.readline()) not in (b"", b"event: ready\n"):
                        read += b"" if more.startswith(b"id:") else more
                elif response.status != 200 or not is_endless:
                    read = response.read()
                headers = {name.lower(): value for name, value in response.getheaders()}
                return HttpReply(response.status, headers, read.decode("latin-1"))

    def ok(self, line: str, token: str = ROOT, body: Any = None) -> Any:
        reply = self.send(line, token, body)
        assert reply.status == 200, (line, reply)
        return reply.json() if reply.text else None

    def issue(self, *texts: str) -> Issued:
        links = [{"ID": self.ok("PUT acl/policy", body=each)["ID"]} for each in _policies(texts)]
        return Issued.of(self.ok("PUT acl/token", body={"Policies": links}))

    def token(self, **by_resource: str) -> str:
        return self.issue(rules(**by_resource)).secret


@contextmanager
def guarded_thread(
    root: Path, name: str, *arguments: str, plugins: Mapping[str, object] | None = None, **keys: Any
) -> Iterator[GuardedThread]:
    """Run an agent with its data in `root / name`, and wait until it is in the catalog."""
    timing = {"raft_multiplier": 5, "leave_drain_time": "1ms"}
    config = {"node_name": name, "acl": ACL, "performance": timing, **keys}
    with agent_thread(plugins, config=config, arguments=arguments, data_dir=root / name) as thread:
        agent = GuardedThread(name, thread.http_address, [])
        wait_until(
            lambda: "serfHealth" in agent.send(f"GET health/node/{name}").text,
            lambda: f"{name} in the catalog",
        )
        try:
            yield agent
        finally:
            for connection in agent.idle:
                connection.close()
