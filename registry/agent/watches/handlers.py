"""Built-in watch handlers: a program that reads JSON from standard input, or an HTTP endpoint."""

from __future__ import annotations

import asyncio
import logging
from contextlib import closing
from typing import Any

from registry.agent.outbound.dialer import Dialer
from registry.agent.outbound.http_client import RequestFailed, Response, make_request, send
from registry.agent.outbound.output import OutputTail
from registry.agent.outbound.processes import CannotStart
from registry.agent.outbound.scripts import Scripts
from registry.config.definition_reader import WATCH_FIELDS
from registry.config.definitions import WatchDefinition
from registry.errors import ConfigError, Overloaded
from registry.hooks import WatchHandler
from registry.plugins import Plugins
from registry.redaction import redact_url
from registry.values.durations import SECOND, format_duration
from registry.values.watch_types import PARAMETERS, WATCH_TYPES, watch_error

logger = logging.getLogger("registry.agent")

OUTPUT_BYTES_MAX = 4096
SHELL = "/bin/sh"


class ExecHandler:
    """Runs a program with the data and a newline on its standard input."""

    def __init__(self, args: tuple[str, ...]) -> None:
        self._args = args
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
            logger.error("Failed to run watch handler: handler=%s error=%s", self._args, error)
            return
        if status != 0:
            logger.error("Failed to run watch handler: handler=%s status=%d", self._args, status)
        logger.debug("watch handler output: handler=%s output=%s", self._args, output.marked_text())


class HttpHandler:
    """Sends the data as the body of a request."""

    def __init__(self, definition: WatchDefinition) -> None:
        self._definition = definition
        self.dialer = Dialer()  # inside an agent, replaced by the agent's shared dialer

    async def __call__(self, index: int, data: bytes) -> None:
        path, timeout_ns = redact_url(self._definition.http_path), self._definition.http_timeout_ns
        try:
            async with asyncio.timeout(timeout_ns / SECOND):
                await self._send(index, data)
        except TimeoutError:
            logger.error(
                "watch handler did not answer in time: path=%s timeout=%s",
                path,
                format_duration(timeout_ns),
            )
        except (RequestFailed, Overloaded) as error:
            logger.error("Failed to invoke watch HTTP handler: path=%s error=%s", path, error)

    async def _send(self, index: int, data: bytes) -> None:
        definition = self._definition
        headers = [
            (name, value) for name, values in definition.http_header.items() for value in values
        ]
        defaults = [("Content-Type", "application/json"), ("X-Consul-Index", str(index))]
        method = definition.http_method.upper()
        request = make_request(method, definition.http_path, headers, data, defaults=defaults)
        response = Response(OutputTail(OUTPUT_BYTES_MAX))
        verify = not definition.http_tls_skip_verify
        await send(self.dialer, request, response, verify=verify)
        path = redact_url(definition.http_path)
        if not 200 <= response.code <= 299:
            logger.error("watch HTTP handler failed: path=%s status=%d", path, response.code)
        logger.debug("watch handler output: path=%s output=%s", path, response.body.marked_text())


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
        return kind.create(definition)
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


def builtin_watch_handlers() -> list[WatchHandler]:
    """Return the built-in handlers."""
    return [
        WatchHandler(key="args", create=lambda watch: ExecHandler(watch.args)),
        WatchHandler(key="handler", create=lambda watch: ExecHandler((SHELL, "-c", watch.handler))),
        WatchHandler(key="http_handler_config", create=HttpHandler),
    ]
