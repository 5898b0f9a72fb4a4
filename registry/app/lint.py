"""Finds what an agent accepts in its files, but silently drops or can never make work.

Consul starts with such files, so the agent does too, and `registry validate` warns. The texts name
keys and quote no URL or argument, because these may hold a secret.
"""

import ipaddress
import os
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from registry.agent.checks.tcp import split_address
from registry.config.check_types import check_key, schedules, syntax_of
from registry.config.definition_reader import read_check, read_service, read_watch
from registry.config.definition_rules import STATUSES, address_warnings, check_error
from registry.config.dialects import FILE
from registry.config.files import ConfigSource
from registry.config.formats import repeated_keys
from registry.config.validation_report import KeyReport, KeyStatus
from registry.errors import ConfigError
from registry.escapes import escape_bytes
from registry.plugins import Plugins
from registry.programs.start_errors import foreseen_start_error
from registry.values.definitions import CheckDefinition, ServiceDefinition
from registry.values.watch_types import WATCH_TYPES

#: A variable of a shell or a template, such as `${HOST}`, `$HOST` or `{{ host }}`.
_PLACEHOLDER = re.compile(r"\$[{(]|\$[A-Z_]{2}|\{\{|<%")
#: An argument that only a shell understands: an operator, a redirection, a variable, or `~/`.
_SHELL_SYNTAX = re.compile(r"\|\|?|&&?|[12&]?>>?(&[12]|/.*)?|\$\{?[A-Z_]+\}?(/.*)?|~/.*")
#: Options that only a check with an interval uses.
_OF_INTERVAL_CHECKS = ("interval", "timeout", "success_before_passing", "failures_before_critical")


class _Mistake(NamedTuple):
    key: str  # its path inside the definition
    text: str
    verdict: KeyStatus = KeyStatus.WARNING


class Linter:
    """Examines the files of one configuration, which together define `services`."""

    def __init__(self, plugins: Plugins, services: Sequence[ServiceDefinition]) -> None:
        self._types = plugins.check_types()
        self._fields = {
            kind.key: {kind.key, *(field.name for field in syntax_of(kind).fields)}
            for kind in self._types
        }
        self._handlers = [kind.key for kind in plugins.watch_handlers()]
        self._ids = {service.id or service.name for service in services}
        self._id_by_name = {service.name: service.id for service in services}

    def findings(self, source: ConfigSource) -> Iterator[KeyReport]:
        """Yield the mistakes of one file. Skips definitions that loading already refuses."""
        for path, line in repeated_keys(source.text):
            text = f"{path} is written twice, and only the last one counts; {_merge_hint(path)}"
            yield KeyReport(KeyStatus.WARNING, path, text, escape_bytes(f"{source.name}:{line}"))
        lint = {"services": self._service, "checks": self._top_check, "watches": self._watch}
        for kind, entries in source.decoded.definitions.items():
            for where, mapping in entries:
                with suppress(ConfigError):
                    mistakes = chain(_case_duplicates(mapping), lint[kind](_set_keys(mapping)))
                    for key, text, verdict in mistakes:
                        path = f"{where}.{key}"
                        reason = text if verdict is KeyStatus.NO_EFFECT else f"{path} {text}"
                        yield KeyReport(verdict, path, reason, source.locate(path))
        yield from _check_beside_service(source)

    def _service(self, given: Mapping[str, Any]) -> Iterator[_Mistake]:
        service = read_service(given, source="file", check_types=self._types)
        yield from _placeholders(given, "name", "id", "address", "token")
        is_reported = _PLACEHOLDER.search(service.address) or address_warnings("", service.address)
        if not is_reported and not _is_host(service.address):
            yield _Mistake("address", 'must be only a host name or an IP; put the port in "port"')
        if service.port < 0:
            yield _Mistake("port", "is negative; write a port from 1 to 65535")
        checks = {f"checks[{at}]": each for at, each in enumerate(given.get("checks", ()))}
        for where, mapping in (checks | {"check": given.get("check")}).items():
            check = _set_keys(mapping or {})
            mistakes = chain(_case_duplicates(mapping or {}), self._check(check))
            yield from (each._replace(key=f"{where}.{each.key}") for each in mistakes)
            if _owner(check) not in (None, service.id or service.name):
                text = "a check inside a service belongs to that service; move it to the top level"
                yield _Mistake(f"{where}.service_id", text, KeyStatus.NO_EFFECT)

    def _top_check(self, given: Mapping[str, Any]) -> Iterator[_Mistake]:
        yield from self._check(given)
        if "deregister_critical_service_after" in given and not _owner(given):
            text = "the check belongs to no service"
            yield _Mistake("deregister_critical_service_after", text, KeyStatus.NO_EFFECT)

    def _check(self, given: Mapping[str, Any]) -> Iterator[_Mistake]:
        check = read_check(given, source="file", check_types=self._types)
        if check_error(check):
            return
        yield from self._unused_keys(check, given)
        placeholders = _placeholders(given, "id", "token", "http", "tcp", "udp", "grpc", "h2ping")
        yield from placeholders or _target(check)
        if check.method != check.method.upper():
            yield _Mistake("method", f'is sent as written; write "{check.method.upper()}"')
        if check.failures_before_warning > max(check.failures_before_critical, 1):
            text = "the check turns critical first; raise failures_before_critical"
            yield _Mistake("failures_before_warning", text, KeyStatus.NO_EFFECT)
        alias = check.alias_service
        if not check.alias_node and alias in self._id_by_name and alias not in self._ids:
            text = f'takes the id of a service, not its name; write "{self._id_by_name[alias]}"'
            yield _Mistake("alias_service", text)

    def _unused_keys(self, check: CheckDefinition, given: Mapping[str, Any]) -> Iterator[_Mistake]:
        """Yield the keys that belong to another type of check than the one that will run."""
        fields = self._fields
        key = check_key(check)
        unused = set[str]().union(*fields.values()) - fields.get(key, set())
        if "interval" not in schedules(check):
            unused.update(_OF_INTERVAL_CHECKS)
        for name in sorted(unused.intersection(given)):
            remedy = 'give it a check of its own in "checks"' if name in fields else "remove it"
            yield _Mistake(name, f'a check with "{key}" ignores it; {remedy}', KeyStatus.NO_EFFECT)

    def _watch(self, given: Mapping[str, Any]) -> Iterator[_Mistake]:
        watch = read_watch(given, handlers=self._handlers)
        names = ("key", "prefix", "service", "name", "app", "token", "datacenter")
        yield from _placeholders(given, *names)
        if not WATCH_TYPES[watch.type].path:
            yield _Mistake("type", "there is no service mesh to watch", KeyStatus.NO_EFFECT)
        if watch.state not in ("", "any", *STATUSES):
            yield _Mistake("state", f"matches no check; write one of any, {', '.join(STATUSES)}")
        if watch.key.endswith(("/", "*")):
            text = 'names one key; for the keys below it, write "type": "keyprefix" and "prefix"'
            yield _Mistake("key", text)
        for name in ("prefix", "service", "name", "app"):
            if "*" in getattr(watch, name):
                yield _Mistake(name, "takes no wildcard; write the exact text, without *")
        if watch.http_path:
            yield from _url("http_handler_config.path", watch.http_path)
        yield from _command(watch.args)


def _set_keys(mapping: Any) -> dict[str, Any]:
    """Return the keys in lower case, without the empty ones, which templates often leave."""
    return {name.casefold(): value for name, value in FILE.as_map(mapping, "").items() if value}


def _case_duplicates(mapping: Any) -> Iterator[_Mistake]:
    """Yield each key that differs from an earlier one only in upper and lower case."""
    first: dict[str, str] = {}
    for name in FILE.as_map(mapping, ""):
        key = name.casefold()
        if first.setdefault(key, name) != name:
            text = f'is also written as "{first[key]}", and only one counts; {_merge_hint(key)}'
            yield _Mistake(name, text)


def _owner(check: Mapping[str, Any]) -> object:
    return check.get("service_id") or check.get("serviceid")


def _merge_hint(path: str) -> str:
    name = path.rpartition(".")[2]
    return f'list both in "{name}s": [...]' if name in ("service", "check") else "merge the two"


def _check_beside_service(source: ConfigSource) -> Iterator[KeyReport]:
    """Warn if the only service of a file has no check, and checks of the node stand beside it."""
    services = [_set_keys(each) for _, each in source.decoded.definitions["services"]]
    checks = source.decoded.definitions["checks"]
    if len(services) != 1 or not checks or services[0].keys() & {"check", "checks"}:
        return
    if not any(_owner(_set_keys(each)) for _, each in checks):
        where = checks[0][0]
        text = (
            f"{where} is outside the service, so its failure takes out every service of the node;"
            " move it into the service, or into a file of its own if you mean that"
        )
        yield KeyReport(KeyStatus.WARNING, where, text, source.locate(where))


def _placeholders(given: Mapping[str, Any], *keys: str) -> list[_Mistake]:
    text = "has a variable or template, which the agent does not fill in; write the value itself"
    return [_Mistake(key, text) for key in keys if _PLACEHOLDER.search(str(given.get(key, "")))]


def _target(check: CheckDefinition) -> Iterator[_Mistake]:
    """Yield the reason why a check can never reach what it checks."""
    match key := check_key(check):
        case "http":
            yield from _url(key, check.http)
        case "tcp":
            yield from _host_and_port(key, check.tcp)
        case "grpc":
            yield from _host_and_port(key, check.grpc.partition("/")[0])
        case "udp" | "h2ping":
            yield from _host_and_port(key, str(check.plugin_settings[key]))
        case "args" | "docker_container_id":
            yield from _command(check.args, runs_here=key == "args")


def _url(key: str, url: str) -> Iterator[_Mistake]:
    with suppress(ValueError):
        parts = urlsplit(url)
        has_host = parts.netloc and _is_host(parts.hostname or "") and parts.port != 0
        if has_host and url.lower().startswith(("http://", "https://")):
            return
    yield _Mistake(key, 'can never be reached; write a URL such as "http://127.0.0.1:8080/health"')


def _host_and_port(key: str, address: str) -> Iterator[_Mistake]:
    with suppress(ValueError):
        host, port = split_address(address)
        if port and _is_host(host):
            return
    yield _Mistake(key, 'can never be reached; write only host and port: "db:80" or "[::1]:80"')


def _is_host(text: str) -> bool:
    """Whether `text` is empty, an IP address, or could be a host name."""
    with suppress(ValueError):
        ipaddress.ip_address(text)
        return True
    return bool(re.fullmatch(r"[\w.-]*", text)) and not re.fullmatch(r"(\d+\.){3,}\d+", text)


def _command(args: Sequence[str], *, runs_here: bool = True) -> Iterator[_Mistake]:
    if not args:
        return
    program = args[0]
    if any("\0" in each for each in args):
        yield _Mistake("args", "has a null character, which no program can receive; remove it")
    elif any(map(_SHELL_SYNTAX.fullmatch, args)):
        yield _Mistake("args", 'runs without a shell; for |, > or $, write ["sh", "-c", "COMMAND"]')
    elif " " in program and not os.access(program, os.F_OK):
        yield _Mistake("args", 'needs one item for each word, such as ["curl", "-f", "URL"]')
    elif re.fullmatch(r"(.*/)?(ba|da)?sh", program) and _has_lost_words(args):
        yield _Mistake("args", 'runs only the first item after "-c"; join the command in one item')
    elif runs_here and (reason := _program_error(program)):
        yield _Mistake("args", reason, KeyStatus.FAILS_HERE)


def _has_lost_words(args: Sequence[str]) -> bool:
    """Whether `sh -c COMMAND` is followed by arguments that the command does not use."""
    return len(args) > 3 and args[1] == "-c" and "$" not in args[2]


def _program_error(program: str) -> str | None:
    if "/" in program and not program.startswith("/"):
        return None  # it depends on the agent's working directory, which is unknown here
    if path := shutil.which(program):
        cause = foreseen_start_error(path)
        return f"names {program!r}, which cannot start: {cause}" if cause else None
    if "/" in program and os.access(program, os.F_OK):
        return f"names {program!r}, which is not an executable file; run chmod +x on it"
    return f"names {program!r}, which was not found; install it, or correct its path"
