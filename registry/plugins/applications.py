"""Runs the Starlette routes and ASGI applications of a plugin on that plugin's event loop."""

import asyncio
import re
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from traceback import walk_tb
from typing import TYPE_CHECKING, Any

from msgspec.structs import asdict

from registry.errors import RegistryError
from registry.hooks import HttpRoute
from registry.plugins.invoker import timeout_text
from registry.plugins.record import PluginRecord
from registry.plugins.results import WrongResult
from registry.runtime.exceptions import in_own_task
from registry.runtime.tasks import run_on

if TYPE_CHECKING:  # the command line uses plugins without loading Starlette
    from starlette.types import ASGIApp, Message, Receive, Scope, Send

#: Time limits for the startup and the shutdown of a mounted application.
STARTUP_LIMIT_S, SHUTDOWN_LIMIT_S = 10.0, 5.0

_HEADER_NAME = re.compile(rb"[!#$%&'*+.^_`|~\w-]+")


class Lifespan:
    """The ASGI lifespan of one application. Its methods run on the plugin's event loop."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        #: The ASGI lifespan state, which each request receives. None until the application has
        #: started.
        self.state: dict[str, Any] | None = None
        self._task: asyncio.Task[None] | None = None
        self._events: asyncio.Queue[Message] = asyncio.Queue()
        self._replies: asyncio.Queue[Message] = asyncio.Queue()

    async def startup(self) -> None:
        """Start the application. Raises if it reports a failure."""
        state: dict[str, Any] = {}
        self._events, self._replies = asyncio.Queue(), asyncio.Queue()
        self._task = asyncio.get_running_loop().create_task(self._run(state))
        await self._announce("lifespan.startup")
        self.state = state

    async def shutdown(self) -> None:
        """Stop the application. Raises if it reports a failure."""
        self.state = None
        if self._task is not None and not self._task.done():
            await self._announce("lifespan.shutdown")

    async def _announce(self, event: str) -> None:
        assert self._task is not None
        self._events.put_nowait({"type": event})
        try:
            reply = await self._replies.get()
        except asyncio.CancelledError:
            self._task.cancel()
            raise
        if reply.get("type") == f"{event}.failed":
            raise reply["error"] or RuntimeError(f"{event} failed: {reply.get('message', '')}")

    async def _run(self, state: dict[str, Any]) -> None:
        scope = {"type": "lifespan", "asgi": {"version": "3.0"}, "state": state}
        replies = self._replies

        async def send(reply: Message) -> None:
            # Frameworks report a failure while they handle its exception.
            await replies.put({**reply, "error": sys.exception()})

        try:
            await in_own_task(partial(self._app, scope, self._events.get, send))
        # By the ASGI specification, an application without lifespan support raises, and is still
        # served.
        except Exception:
            return
        finally:
            replies.put_nowait({})


class IsolatedRoute(HttpRoute, frozen=True, kw_only=True, eq=False):
    """A plugin's route, wrapped so that `serve` runs it on the plugin's event loop."""

    record: PluginRecord
    hook: str
    #: None unless the route mounts an application.
    lifespan: Lifespan | None

    async def serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Run one request. Raises `PluginError`, or the `RegistryError` that the plugin raises."""
        from starlette.middleware.exceptions import ExceptionMiddleware  # imported here: slow

        loop = asyncio.get_running_loop()
        limit = asyncio.timeout(self.limit_s)

        async def receive_part() -> Message:
            message = await receive()
            if message.get("body"):
                limit.reschedule(loop.time() + self.limit_s)
            return message

        async def send_part(message: Message) -> None:
            limit.reschedule(None)  # stop the timer: a slow client is not the plugin's fault
            await send(message)
            limit.reschedule(loop.time() + self.limit_s)

        run = partial(
            _run_validated,
            ExceptionMiddleware(self.route.handle),
            scope,
            lambda: run_on(receive_part(), loop),
            lambda message: run_on(send_part(message), loop),
        )
        try:
            async with limit:
                await self.record.invoker.call_for_client(
                    self.hook, run, limit_s=None, allowed_errors=(RegistryError,), waits=self.waits
                )
        except TimeoutError as error:
            raise self.record.failed(self.hook, TimeoutError(timeout_text(self.limit_s))) from error

    async def start(self) -> None:
        """Begin the lifespan. A failure is recorded, and the application stays unavailable."""
        if self.lifespan is not None:
            await self._call(self.lifespan.startup, STARTUP_LIMIT_S)

    async def stop(self) -> None:
        if self.lifespan is not None:
            await self._call(self.lifespan.shutdown, SHUTDOWN_LIMIT_S)

    async def _call(self, step: Callable[[], Awaitable[None]], limit_s: float) -> None:
        try:
            await self.record.invoker.call(self.hook, step, limit_s=limit_s)
        except RegistryError:
            return


def isolate_route(given: HttpRoute, record: PluginRecord, hook: str) -> IsolatedRoute:
    from starlette.routing import Mount  # imported here: slow

    lifespan = Lifespan(given.route.app) if isinstance(given.route, Mount) else None
    return IsolatedRoute(**asdict(given), record=record, hook=hook, lifespan=lifespan)


async def _run_validated(app: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    """Run an application. Raise `TypeError` unless it sends exactly one valid response."""
    expected = "http.response.start"

    async def send_valid(message: Message) -> None:
        nonlocal expected
        if message["type"] != expected:
            raise TypeError(f"sent {message['type']}, expected {expected}")
        if expected == "http.response.start":
            expected, valid = "http.response.body", _valid_start(message)
        else:
            valid = _valid_body(message)
            expected = expected if valid["more_body"] else "nothing"
        await send(valid)

    try:
        await app(scope, receive, send_valid)
    except TypeError as error:
        # Starlette calls whatever an endpoint returns, and Python's error does not say so.
        *_, (frame, _) = walk_tb(error.__traceback__)
        found = re.fullmatch(r"'(.+)' object is not callable", str(error))
        if found and frame.f_globals.get("__name__") == "starlette.routing":
            wanted = "a Response of Starlette, such as JSONResponse"
            raise WrongResult(f"returned {found[1]}, expected {wanted}") from None
        raise
    if expected != "nothing":
        raise TypeError(f"returned, expected {expected}")


def _valid_start(message: Message) -> Message:
    status = message["status"]
    headers = [(a, b) for a, b in message.get("headers", ())]
    if not isinstance(status, int) or not 200 <= status <= 599:
        raise TypeError(f"returned the status {status!r}, expected a number from 200 to 599")
    for name, value in headers:
        if not (_HEADER_NAME.fullmatch(name) and isinstance(value, bytes)):
            raise TypeError(f"returned the invalid header {name!r}")
    return {"type": message["type"], "status": int(status), "headers": headers}


def _valid_body(message: Message) -> Message:
    body = message.get("body", b"")
    if not isinstance(body, bytes | bytearray | memoryview):
        raise TypeError(f"returned {type(body).__name__}, expected bytes")
    more_body = bool(message.get("more_body"))
    return {"type": message["type"], "body": bytes(body), "more_body": more_body}
