"""One template: the functions through which it asks for data, and its errors with their lines."""

import traceback
from pathlib import Path
from typing import Any, Final

from jinja2 import StrictUndefined, TemplateSyntaxError

from registry.cli.template.cache import Cache
from registry.cli.template.jinja_sandbox import Sandbox
from registry.cli.template.queries import Instance, Node, Query, Service, configuration
from registry.errors import RegistryError
from registry.values.catalog import PASSING, WARNING, fold

_SYNTAX: Final = """the syntax is Jinja's, as in {% for web in service("web") %}{{ web.port }}"""


class TemplateFailed(RegistryError):
    """A template gives no result. The message begins with its file and line."""


class TemplateFile:
    """Reads a template, and renders it. Both raise `TemplateFailed`."""

    def __init__(self, path: Path, cache: Cache) -> None:
        self.path = path
        self._cache = cache
        #: What the last rendering has asked for, even if it failed.
        self.queries: set[Query] = set()
        self.read()

    def read(self) -> None:
        """Read the file again. After an error, the former text stays in use."""
        sandbox = Sandbox(self.path.parent)
        functions = self.service, self.services, self.nodes, self.key, self.prefix, self.config
        sandbox.globals |= {function.__name__: function for function in functions}
        try:
            self._template = sandbox.get_template(self.path.name)
        except Exception as error:
            raise self._failure(error) from error
        self._sandbox = sandbox

    def render(self) -> tuple[bytes, set[str]]:
        """Return the content, and the untrusted texts in which characters were replaced."""
        self.queries = set()
        self._sandbox.begin_rendering()
        try:
            content = self._template.render().encode(errors="surrogateescape")
        except Exception as error:  # a template's expressions can raise anything
            raise self._failure(error) from error
        return content, self._sandbox.replaced

    def _failure(self, error: Exception) -> TemplateFailed:
        place = str(self.path)
        for frame, line in traceback.walk_tb(error.__traceback__):
            if "__jinja_exception__" in frame.f_globals:
                place = f"{frame.f_code.co_filename}:{line}"
        if isinstance(error, TemplateSyntaxError):
            reason = f"{error.message} ({_SYNTAX})"
        else:  # Python names the class in an error about a function's arguments
            reason = str(error).removeprefix(f"{type(self).__name__}.")
        return TemplateFailed(f"{place}: {reason or type(error).__name__}")

    def _ask(self, query: Query) -> Any:
        self.queries.add(query)
        return self._cache.get(query)

    # The functions of a template. registry/docs/templates.md describes them.

    def service(self, name: str, tag: str = "", passing_only: bool = False) -> list[Instance]:
        healthy = (PASSING,) if passing_only else (PASSING, WARNING)
        return [
            instance
            for instance in self._ask(Query("service", _name(name, "service")))
            if (instance.fails_open or instance.status in healthy) and _has_tag(instance, tag)
        ]

    def services(self, tag: str = "") -> list[Service]:
        return [service for service in self._ask(Query("services")) if _has_tag(service, tag)]

    def nodes(self) -> list[Node]:
        return list(self._ask(Query("nodes")))

    def key(self, name: str) -> object:
        query = Query("key", _name(_name(name, "key").removeprefix("/"), "key"))
        values = self._ask(query).values()
        return next(iter(values), StrictUndefined(f"{query}: this key does not exist"))

    def prefix(self, name: str) -> dict[str, str]:
        query = Query("prefix", _name(name, "prefix", may_be_empty=True).removeprefix("/"))
        values = self._ask(query).items()
        return {key.removeprefix(query.name): value for key, value in values if key != query.name}

    def config(self, app: str, *profiles: str) -> object:
        names = tuple(_name(profile, "profile") for profile in profiles)
        return configuration(self._ask(Query("config", _name(app, "application"), names)))


def _name(value: object, what: str, *, may_be_empty: bool = False) -> str:
    text = str(value)  # an undefined value raises its own error
    if not isinstance(value, str) or not (text or may_be_empty):
        raise TypeError(f"expected the name of a {what}, not {value!r}")
    return text


def _has_tag(record: Instance | Service, tag: str) -> bool:
    """As in the API, the letter case of a tag does not count."""
    return tag == "" or fold(_name(tag, "tag")) in map(fold, record.tags)
