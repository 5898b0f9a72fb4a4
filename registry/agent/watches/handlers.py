"""Built-in watch handlers: a program that reads JSON from standard input, or an HTTP endpoint.

A call that fails raises `HandlerFailed`.
"""

import asyncio
import logging
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any

from registry.agent.outbound.dialer import Dialer
from registry.agent.outbound.http_client import (
    ConnectionFailed,
    RequestFailed,
    Response,
    make_request,
    send,
)
from registry.agent.outbound.output import OutputTail
from registry.agent.outbound.processes import CannotStart
from registry.agent.outbound.scripts import Scripts
from registry.agent.watches.status import HandlerFailed
from registry.config.definition_reader import WATCH_FIELDS
from registry.errors import ConfigError, Overloaded
from registry.hooks import WatchHandler
from registry.plugins import Plugins
from registry.redaction import redact_url
from registry.values.definitions import WatchDefinition, unpack_settings
from registry.values.telemetry.log_fields import LogFields, Quoted
from registry.values.text.durations import SECOND, format_duration
from registry.values.watch_types import PARAMETERS, WATCH_TYPES, watch_error

logger = logging.getLogger("registry.agent")

OUTPUT_BYTES_MAX = 4096
#: With these statuses, an endpoint says that it has not handled the request, but may do so later.
BUSY_STATUSES = (429, 503)
SHELL = "/bin/sh"
OUTPUT_WITHHELD = Quoted("its output is not logged, because a configuration may contain secrets")


class ExecHandler:
    """Runs a program with the data and a newline on its standard input."""

    def __init__(self, args: tuple[str, ...], *, logs_output: bool = True) -> None:
        self._args = args
        self._program = _program_name(args)
        self._logs_output = logs_output
        self.scripts: Scripts | None = None  # inside an agent, the agent's shared helper

    async def __call__(self, index: int, data: bytes) -> None:
        output = OutputTail(OUTPUT_BYTES_MAX)
        errors = OutputTail(OUTPUT_BYTES_MAX)
        variables = {"CONSUL_INDEX": str(index), "REGISTRY_INDEX": str(index)}
        try:
            with closing(Scripts()) as own:
                status = await (self.scripts or own).run_handler(
                    self._args, output, errors, stdin=data + b"\n", variables=variables
                )
        except (CannotStart, Overloaded) as error:
            fields = LogFields(handler=self._program, cause=error)
            raise HandlerFailed("cannot run the program", fields) from error
        if self._logs_output:
            text = output.marked_text()
            logger.debug("watch handler output: handler=%s output=%s", self._program, text)
        if status != 0:
            text = f"exit status {status}" if status > 0 else f"killed by signal {-status}"
            details = LogFields(handler=self._program)
            if not self._logs_output:
                raise HandlerFailed(text, LogFields(details, note=OUTPUT_WITHHELD))
            details["stderr"] = Quoted(_without_paths(errors.text().strip()))
            if output.text() != errors.text():  # not quoted: handlers often print watched values
                details["note"] = Quoted("its standard output is logged only with log_level debug")
            raise HandlerFailed(text, details)


class HttpHandler:
    """Sends the data as the body of a request."""

    def __init__(self, definition: WatchDefinition) -> None:
        self._definition = definition
        self.dialer = Dialer()  # inside an agent, replaced by the agent's shared dialer

    async def __call__(self, index: int, data: bytes) -> None:
        host = _origin(self._definition.http_path)
        timeout_ns = self._definition.http_timeout_ns
        details = LogFields(handler=host)
        response = Response(OutputTail(OUTPUT_BYTES_MAX))
        # Once the status has arrived, it alone decides, even if the body breaks off.
        try:
            async with asyncio.timeout(timeout_ns / SECOND):
                await self._send(index, data, response)
        except TimeoutError as error:
            if not response.code:
                missing = "answer" if response.was_requested else "connection"
                text = f"no {missing} within {format_duration(timeout_ns)}"
                is_transient = not response.was_requested
                raise HandlerFailed(text, details, is_transient=is_transient) from error
        except (RequestFailed, Overloaded) as error:
            if not response.code:
                is_transient = isinstance(error, ConnectionFailed | Overloaded)
                raise HandlerFailed(
                    _without_paths(str(error)), details, is_transient=is_transient
                ) from error
        if not self._definition.reads_configuration:
            text = response.body.marked_text()
            logger.debug("watch handler output: handler=%s output=%s", host, text)
        if not 200 <= response.code <= 299:
            is_busy = response.code in BUSY_STATUSES
            raise HandlerFailed(f"HTTP status {response.code}", details, is_transient=is_busy)

    async def _send(self, index: int, data: bytes, response: Response) -> None:
        definition = self._definition
        headers = [
            (name, value) for name, values in definition.http_header.items() for value in values
        ]
        defaults = [("Content-Type", "application/json"), ("X-Consul-Index", str(index))]
        method = definition.http_method.upper()
        request = make_request(method, definition.http_path, headers, data, defaults=defaults)
        verify = not definition.http_tls_skip_verify
        await send(self.dialer, request, response, verify=verify, needs_body=True)


def make_handler(definition: WatchDefinition, plugins: Plugins) -> Any:
    """Return the function that receives the results of a watch; None if it needs the service mesh.

    Raises `ConfigError` if the agent cannot run the watch or its handler.
    """
    values = {name: getattr(definition, WATCH_FIELDS[name].name) for name in PARAMETERS}
    present = {name: each for name, each in values.items() if each}
    if reason := watch_error(definition.type, present):
        raise ConfigError(reason, field="watches")
    if not WATCH_TYPES[definition.type].path:
        return None
    key = handler_key(definition)
    if not key:
        raise ConfigError("a watch needs args, handler or http_handler_config", field="watches")
    kind = plugins.watch_handler(key)
    if kind is None:
        raise ConfigError(f'there is no watch handler "{key}"', field="watches")
    try:
        return kind.create(unpack_settings(key, definition.plugin_settings), definition)
    except ValueError as error:
        raise ConfigError(str(error), field="watches") from error


def handler_key(definition: WatchDefinition) -> str:
    """Return the key of the handler in the definition (`hooks.WatchHandler.key`), "" for none."""
    for key, chosen in (
        (definition.plugin_handler, definition.plugin_handler),
        ("args", definition.args),
        ("handler", definition.handler),
        ("http_handler_config", definition.http_path),
    ):
        if chosen:
            return key
    return ""


def handler_labels(definitions: Sequence[WatchDefinition]) -> Iterator[str]:
    """Name the handler of each watch, with a number if several watches would look the same."""
    rows = [(each.label, _handler_label(each)) for each in definitions]
    totals = Counter(rows)
    seen: Counter[tuple[str, str]] = Counter()
    for row in rows:
        seen[row] += 1
        _, handler = row
        yield f"{handler} #{seen[row]}" if totals[row] > 1 else handler


def _handler_label(definition: WatchDefinition) -> str:
    """Name the handler without its arguments or its URL's path, which may contain secrets."""
    if definition.plugin_handler:
        return definition.plugin_handler
    if definition.http_path:
        return _origin(definition.http_path)
    return _program_name(definition.args) if definition.args else SHELL


def _origin(url: str) -> str:
    return "/".join(re.split("[/?#]", redact_url(url))[:3])


def _program_name(args: Sequence[str]) -> str:
    """Return only the first word, because the user may have put a whole command line there."""
    return re.split(r"[\s=]", args[0])[0]


def _without_paths(text: str) -> str:
    """Shorten each URL in a text to its origin, because a webhook's path is its key."""
    return re.sub(r"https?://[^\s'\"]+", lambda found: _origin(found[0]), text)


def _program(watch: WatchDefinition, *args: str) -> ExecHandler:
    return ExecHandler(args, logs_output=not watch.reads_configuration)


def builtin_watch_handlers() -> list[WatchHandler]:
    """Return the built-in handlers."""
    return [
        WatchHandler(
            key="args", settings=object, create=lambda _, watch: _program(watch, *watch.args)
        ),
        WatchHandler(
            key="handler",
            settings=object,
            create=lambda _, watch: _program(watch, SHELL, "-c", watch.handler),
        ),
        WatchHandler(
            key="http_handler_config", settings=object, create=lambda _, watch: HttpHandler(watch)
        ),
    ]
