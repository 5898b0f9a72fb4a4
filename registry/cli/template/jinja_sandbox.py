"""Jinja's sandbox, with the rule of `untrusted_text` on each way in which it makes a string."""

import json
from collections.abc import Callable, Iterator, MutableMapping
from functools import wraps
from pathlib import Path
from types import CodeType
from typing import Any, Final, override

import msgspec
from jinja2 import (
    BaseLoader,
    Environment,
    StrictUndefined,
    Template,
    TemplateNotFound,
    Undefined,
    nodes,
)
from jinja2.compiler import CodeGenerator, Frame
from jinja2.runtime import Context, LoopContext
from jinja2.sandbox import SandboxedEnvironment
from jinja2.utils import missing

from registry.cli.template.tag_lines import TagLines
from registry.cli.template.untrusted_text import printed, tracked
from registry.errors import InvalidText, file_error
from registry.values.text.file_text import file_text

#: These filters escape the exact text for their own language, or ask for it.
_EXACT_FILTERS: Final = ("tojson", "urlencode", "escape", "e", "safe")


class _CodeGenerator(CodeGenerator):
    @override
    def visit_Concat(self, node: nodes.Concat, frame: Frame) -> None:
        """Let the sandbox run `~`, for which Jinja has no hook."""
        self.write("environment.concatenate(")
        for operand in node.nodes:
            self.visit(operand, frame)
            self.write(", ")
        self.write(")")


class _Undefined(StrictUndefined):
    """Describes a missing attribute in the template's terms, where Jinja names Python's classes."""

    __slots__ = ()

    def __init__(
        self, hint: str | None = None, obj: Any = missing, name: str | None = None, **named: Any
    ) -> None:
        lack = f"has no attribute {name!r}"
        if hint is None and isinstance(obj, msgspec.Struct):
            kind = type(obj).__name__.lower()
            hint = f"this {kind} {lack}; it has {', '.join(obj.__struct_fields__)}"
        elif hint is None and isinstance(obj, dict):
            hint = f"this mapping {lack}; if it is optional, use the filter default"
        super().__init__(hint, obj, name, **named)


class _Loader(BaseLoader):
    """Reads a template and those that it includes, which lie in its directory or below."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._compiled: dict[str, CodeType] = {}

    @override
    def load(
        self, environment: Environment, name: str, globals: MutableMapping[str, Any] | None = None
    ) -> Template:
        """Return a new template, but read and compile its file only once."""
        if name not in self._compiled:
            source, path, _ = self.get_source(environment, name)
            self._compiled[name] = environment.compile(source, name, path)
        return Template.from_code(environment, self._compiled[name], globals or {})

    @override
    def get_source(self, environment: Environment, template: str) -> tuple[str, str, None]:
        path = self._directory / template
        if ".." in Path(template).parts or Path(template).is_absolute():
            raise TemplateNotFound(template, f"{template} is not below {self._directory}")
        try:
            return file_text(path.read_bytes()), str(path), None
        except OSError as error:
            raise TemplateNotFound(template, file_error(str(path), error)) from error
        except InvalidText as error:
            raise TemplateNotFound(template, f"{path}: {error}") from error


class Sandbox(SandboxedEnvironment):
    """Renders the templates of one directory. It reads each of them once."""

    code_generator_class = _CodeGenerator
    intercepted_binops = frozenset(("+", "*", "%"))

    def __init__(self, directory: Path) -> None:
        super().__init__(
            loader=_Loader(directory),
            undefined=_Undefined,
            finalize=self._output,
            keep_trailing_newline=True,
            extensions=("jinja2.ext.do", "jinja2.ext.loopcontrols", TagLines),
        )
        #: The untrusted texts that were printed with replaced characters.
        self.replaced: set[str] = set()
        self.policies["json.dumps_kwargs"] = {"default": _for_json}
        self.filters["items"] = _items
        for name, function in self.filters.items():
            self.filters[name] = (_exact if name in _EXACT_FILTERS else _tracking)(function)

    def begin_rendering(self) -> None:
        """Forget the last rendering. Jinja would keep the values of each imported template."""
        assert self.cache is not None
        self.cache.clear()
        self.replaced = set()

    def _output(self, value: Any) -> Any:
        """Return what `{{ value }}` prints."""
        if type(value) in (str, int) or isinstance(value, Undefined):  # printing the latter raises
            return value
        if value is None or isinstance(value, bool):
            return json.dumps(value)
        if callable(value):
            name = getattr(value, "__name__", "NAME")
            raise TypeError(f'this prints a function; call it, or write ["{name}"] for a value')
        return printed(_reusable(value), self.replaced)

    @staticmethod
    def concatenate(*operands: Any) -> Any:
        return tracked(lambda *parts: "".join(map(str, parts)), *operands)

    @override
    def call_binop(self, context: Context, operator: str, left: Any, right: Any) -> Any:
        return tracked(self.binop_table[operator], left, right)

    @override
    def call(self, context: Context, function: Any, /, *arguments: Any, **named: Any) -> Any:
        """Track the methods of strings. A macro has already replaced what it has printed."""
        method = vars(function).get("__wrapped__") if hasattr(function, "__code__") else function
        if isinstance(function, Undefined) or not isinstance(getattr(method, "__self__", 0), str):
            return super().call(context, function, *arguments, **named)

        def on_text(text: str, /, *arguments: Any, **named: Any) -> Any:
            bound = self.getattr(text, method.__name__)
            return SandboxedEnvironment.call(self, context, bound, *arguments, **named)

        return tracked(on_text, method.__self__, *map(_reusable, arguments), **named)

    @override
    def getattr(self, obj: Any, attribute: str) -> Any:
        if isinstance(obj, msgspec.Struct) and attribute in obj.__struct_fields__:
            return getattr(obj, attribute)  # the sandbox's checks would take most of the time
        return super().getattr(obj, attribute)


def _items(mapping: Any) -> list[Any]:
    """Jinja's own filter treats an undefined value as empty, so a typo would empty the file."""
    return list(mapping.items())


def _tracking(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def run(*arguments: Any, **named: Any) -> Any:
        return tracked(function, *map(_reusable, arguments), **named)

    return run


def _exact(function: Callable[..., Any]) -> Callable[..., str]:
    @wraps(function)
    def run(*arguments: Any, **named: Any) -> str:
        # Not Jinja's `Markup`, which would escape for HTML what is added to it.
        return str(function(*map(_reusable, arguments), **named))

    return run


def _reusable(value: Any) -> Any:
    is_iterator = isinstance(value, Iterator) and not isinstance(value, LoopContext)
    return list(value) if is_iterator else value


def _for_json(value: Any) -> Any:
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    return list(value)  # an undefined value raises its own error
