"""Docker checks: run a program in a container, through Docker's API.

Only the program's own exit status can make a check pass or warn. Any other outcome is critical.
"""

import struct
from collections.abc import Sequence
from typing import override
from urllib.parse import quote

import msgspec

from registry.agent.checks.base import BoundRunner, builtin_type, timed_out_text
from registry.agent.checks.script import result_of_exit
from registry.agent.outbound.http_client import RequestFailed, Response, make_request, send
from registry.agent.outbound.output import OutputTail
from registry.config import check_types
from registry.hooks import CheckResult
from registry.runtime import start_state
from registry.values.catalog import CRITICAL
from registry.values.definitions import CheckDefinition

DEFAULT_HOST = "unix:///var/run/docker.sock"

#: The most programs of one check that run at once. Docker's API cannot kill one that hangs.
RUNNING_MAX = 3
#: The most checks whose unfinished programs are remembered. Removed checks are among them.
_CHECKS_MAX = 4096

#: The limit for a response in JSON, which may repeat the program's arguments.
_JSON_BYTES_MAX = 1 << 20
_HEADERS = [("Content-Type", "application/json"), ("Connection", "close")]

#: The number of the stream (0 to 3), and the size of the data that follows.
_FRAME_HEADER = struct.Struct("!BxxxI")
_STREAM_MAX = 3


class _NotFound(RequestFailed):
    """Docker does not know the container or the exec."""


class _Created(msgspec.Struct, rename="pascal"):
    id: str


class _Inspected(msgspec.Struct, rename="pascal"):
    running: bool = False
    exit_code: int | None = None


class _FramedTail(OutputTail):
    """Joins the frames in which Docker sends stdout and stderr. Its errors have no frames."""

    def __init__(self, limit: int) -> None:
        super().__init__(limit)
        self._unread = bytearray()
        self._frame_bytes_left = 0

    @override
    def write(self, data: bytes) -> None:
        unread = self._unread
        unread += data
        while unread:
            if self._frame_bytes_left:
                part = bytes(unread[: self._frame_bytes_left])
                super().write(part)
                self._frame_bytes_left -= len(part)
                del unread[: len(part)]
            elif unread[0] > _STREAM_MAX:
                self._frame_bytes_left = len(unread)
            elif len(unread) >= _FRAME_HEADER.size:
                _, self._frame_bytes_left = _FRAME_HEADER.unpack_from(unread)
                del unread[: _FRAME_HEADER.size]
            else:
                return


class DockerRunner(BoundRunner):
    """Runs `args` in the container, like `docker exec`, without a shell."""

    def __init__(self, definition: CheckDefinition) -> None:
        if not definition.args:
            raise ValueError("a docker check needs args")
        super().__init__(definition)
        self._args = definition.args
        self._key = (definition.id, definition.docker_container_id, *definition.args)
        self._output = _FramedTail(definition.output_max_size)

    async def run(self) -> CheckResult:
        """Run the program. Cancelling this call does not end it: the API has no call for that."""
        self._output = _FramedTail(self.context.output_bytes_max)
        try:
            if len(self._unfinished) >= RUNNING_MAX:
                self._remember([each for each in self._unfinished if await self._is_running(each)])
            if len(self._unfinished) >= RUNNING_MAX:
                return CheckResult(
                    CRITICAL,
                    f"The check was not started: {RUNNING_MAX} earlier runs are still running in "
                    f"the container {self.definition.docker_container_id}, and Docker cannot kill "
                    "them. End these processes, or restart the container.",
                )
            return result_of_exit(await self._execute(), self._output)
        except (RequestFailed, msgspec.DecodeError) as error:
            return CheckResult(CRITICAL, f"Docker could not run the check: {error}")

    def timed_out(self, timeout_ns: int) -> CheckResult:
        parts = [timed_out_text(timeout_ns), self._output.marked_text()]
        return CheckResult(CRITICAL, "\n\n".join(filter(None, parts)))

    @property
    def _unfinished(self) -> tuple[str, ...]:
        """The ids of this check's execs that were not seen to end."""
        return self.context.scripts.docker_execs.get(self._key, ())

    def _remember(self, unfinished: Sequence[str]) -> None:
        execs = self.context.scripts.docker_execs
        execs.pop(self._key, None)
        if unfinished:
            execs[self._key] = tuple(unfinished)
        if len(execs) > _CHECKS_MAX:
            del execs[next(iter(execs))]

    async def _inspect(self, exec_id: str) -> _Inspected:
        text = await self._call("GET", f"/exec/{exec_id}/json")
        return msgspec.json.decode(text, type=_Inspected)

    async def _is_running(self, exec_id: str) -> bool:
        try:
            return (await self._inspect(exec_id)).running
        except _NotFound:
            return False

    async def _execute(self) -> int:
        """Run the program, and return its exit status."""
        # `docker inspect` shows the name of a container with a leading slash.
        container = quote(self.definition.docker_container_id.removeprefix("/"), safe="")
        command = {"Cmd": self._args, "AttachStdout": True, "AttachStderr": True}
        created = await self._call("POST", f"/containers/{container}/exec", command)
        exec_id = msgspec.json.decode(created, type=_Created).id
        self._remember([*self._unfinished, exec_id])
        attached = {"Detach": False, "Tty": False}
        await self._call("POST", f"/exec/{exec_id}/start", attached, self._output)
        state = await self._inspect(exec_id)
        if state.running or state.exit_code is None:
            raise RequestFailed("the output has ended, but the program has no exit status")
        self._remember([each for each in self._unfinished if each != exec_id])
        return state.exit_code

    async def _call(
        self, method: str, path: str, body: object = None, into: OutputTail | None = None
    ) -> str:
        """Return the body of a successful response. Raises `RequestFailed`."""
        url, socket_path = _endpoint()
        encoded = b"" if body is None else msgspec.json.encode(body)
        request = make_request(method, url + path, _HEADERS, encoded)
        response = Response(into or OutputTail(_JSON_BYTES_MAX))
        dialer = self.context.dialer
        await send(dialer, request, response, verify=True, follow=False, socket_path=socket_path)
        text = response.body.text()
        if not 200 <= response.code < 300:
            failure = _NotFound if response.code == 404 else RequestFailed
            raise failure(f"HTTP {response.code} {text.strip()}")
        return text


def _endpoint() -> tuple[str, str]:
    """Return the URL of Docker's API, and the path of its Unix socket or ""."""
    environment = start_state.environment()
    scheme, _, place = (environment.get("DOCKER_HOST") or DEFAULT_HOST).partition("://")
    if scheme == "unix" and place:
        return "http://docker", start_state.socket_path(place)
    if scheme == "tcp" and place:
        for name in "DOCKER_TLS_VERIFY", "DOCKER_TLS":
            if environment.get(name):  # the arguments of a check may hold a password
                raise RequestFailed(
                    f"{name} is set, but Docker checks cannot use TLS; "
                    "use a script check that runs `docker exec`"
                )
        return f"http://{place.rstrip('/')}", ""
    raise RequestFailed("DOCKER_HOST must be unix://PATH or tcp://HOST:PORT")


CHECK_TYPE = builtin_type(check_types.DOCKER, DockerRunner, type_name="docker")
