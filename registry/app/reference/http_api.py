"""The reference of the HTTP API, from the OpenAPI document that an agent without plugins serves."""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

from registry.app.reference.markdown import blocks, escaped, link, table
from registry.app.routes import default_routes
from registry.http import openapi
from registry.http.requests.params import ABSENT, PRETTY

#: Maps each OpenAPI tag to the title of its section, in page order. A tag that is not listed here
#: is used as the title.
_AREAS = {
    "agent": "Agent",
    "catalog": "Catalog",
    "health": "Health",
    "kv": "Keys",
    "txn": "Keys",
    "history": "Versions of keys",
    "history-rollback": "Versions of keys",
    "appconfig": "Configuration of applications",
    "release": "Configuration of applications",
    "session": "Sessions",
    "stream": "Changes and events",
    "timeline": "Changes and events",
    "event": "Changes and events",
    "query": "Prepared queries",
    "acl": "Access control",
    "operator": "Cluster",
    "status": "Cluster",
    "snapshot": "Cluster",
    "coordinate": "Coordinates",
    "config": "Other endpoints",
    "connect": "Other endpoints",
    "openapi.json": "Other endpoints",
    "root": "Other endpoints",
}
#: A parameter or error is described only once if more than this many operations share it.
_COMMON_FROM = 50
#: Common parameters that would only be noise in the entry of each operation.
_UNMENTIONED = {each.name for each in (PRETTY, *ABSENT)}


class _Operation(NamedTuple):
    title: str  # "GET /v1/kv/{key}"
    fields: dict[str, Any]


def document() -> dict[str, Any]:
    """Return the OpenAPI document of an agent without plugins."""
    return openapi.document(default_routes().endpoints())


def page() -> str:
    return blocks(_Page(document()).parts())


class _Page:
    def __init__(self, document: dict[str, Any]) -> None:
        self._document = document
        self._operations = [
            _Operation(f"{method.upper()} {path}", fields)
            for path, methods in document["paths"].items()
            for method, fields in methods.items()
        ]
        uses = Counter(
            ref["$ref"] for each in self._operations for ref in each.fields["parameters"]
        )
        self._common = [ref for ref, count in uses.items() if count > _COMMON_FROM]
        errors = Counter(error for each in self._operations for error in self._errors(each))
        self._common_errors = sorted(each for each, count in errors.items() if count > _COMMON_FROM)
        #: The names of the schemas linked to so far. The section "Objects" describes them.
        self._objects: list[str] = []

    def parts(self) -> Iterator[str]:
        areas = defaultdict[str, list[_Operation]](list, {title: [] for title in _AREAS.values()})
        for operation in self._operations:
            (tag,) = operation.fields["tags"]
            areas[_AREAS.get(tag, tag)].append(operation)
        internal = areas.pop("internal")
        yield from self._general()
        for title, operations in areas.items():
            yield f"## {title}"
            yield _overview(operations, linked=True)
            for operation in operations:
                yield from self._operation(operation)
        yield "## Internal endpoints"
        yield "The web UI and the commands use these. They may change with any version."
        yield _overview(internal, linked=False)
        yield "## Objects"
        for name in self._objects:  # the list grows as objects refer to further objects
            schema = self._document["components"]["schemas"][name]
            yield f"#### `{name}`"
            yield self._fields(schema, "always there") or self._type(schema)

    def _general(self) -> Iterator[str]:
        yield "## What endpoints share"
        yield self._document["info"]["description"]
        yield "### Common parameters"
        absent = [each.name for each in ABSENT]
        common = ({"$ref": ref} for ref in self._common)
        yield self._parameters([p for p in common if self._resolved(p)["name"] not in absent])
        yield (
            f"There are no namespaces, partitions or peers: {', '.join(f'`?{n}`' for n in absent)}"
            " are refused unless they are empty. The first two may also be `default`."
        )
        yield "### Response headers"
        headers = self._document["components"]["headers"].items()
        yield table(("header", "meaning"), ((f"`{n}`", h["description"]) for n, h in headers))
        yield "### Common errors"
        yield _error_table(self._common_errors)

    def _operation(self, operation: _Operation) -> Iterator[str]:
        fields = operation.fields
        yield f"### `{operation.title}`"
        yield escaped(f"{fields['summary']}. {fields.get('description', '')}".strip())
        yield self._parameters([p for p in fields["parameters"] if p["$ref"] not in self._common])
        shared = [self._resolved(p) for p in fields["parameters"] if p["$ref"] in self._common]
        if names := [f"`{each['name']}`" for each in shared if each["name"] not in _UNMENTIONED]:
            yield f"{link('Common parameters', 'Common parameters')}: {', '.join(names)}."
        if body := fields.get("requestBody"):
            yield from self._content("Body" if body["required"] else "Optional body", body)
        for status, response in fields["responses"].items():
            if "$ref" not in response:
                yield from self._content(f"Response {status}", response)
        yield _error_table([e for e in self._errors(operation) if e not in self._common_errors])

    def _resolved(self, part: dict[str, Any]) -> Any:
        if "$ref" not in part:
            return part
        section, name = part["$ref"].split("/")[-2:]
        return self._document["components"][section][name]

    def _parameters(self, references: list[dict[str, Any]]) -> str:
        def row(parameter: dict[str, Any]) -> tuple[str, str]:
            name = parameter["name"]
            shown = {"path": f"`{{{name}}}`", "query": f"`?{name}`", "header": f"`{name}:`"}
            notes = [escaped(parameter["description"])]
            if parameter["required"] and parameter["in"] != "path":
                notes.append("Required.")
            if parameter["schema"].get("type") == "array":
                notes.append("May be repeated.")
            return shown[parameter["in"]], " ".join(notes)

        return table(("parameter", "meaning"), (row(self._resolved(each)) for each in references))

    def _errors(self, operation: _Operation) -> Iterator[tuple[str, str]]:
        """Yield each error's status and text. The text defaults to the name of the status."""
        for status, response in operation.fields["responses"].items():
            name, *texts = self._resolved(response)["description"].split("\n- ")
            if texts or "$ref" in response:
                yield from ((status, text) for text in texts or [name])

    def _content(self, title: str, part: dict[str, Any]) -> Iterator[str]:
        about = part["description"].partition(":\n")[0].removesuffix(".")
        sentences = [escaped(about)] if about not in ("", "OK") else []
        tables = []
        for media, content in part.get("content", {}).items():
            if media != "application/json":
                sentences.append(f"Type `{media}`")
            elif fields := self._fields(content["schema"], "required"):
                sentences.append("A JSON object")
                tables.append(fields)
            else:
                sentences.append(f"JSON: {self._type(content['schema'])}")
        yield f"**{title}.** " + " ".join(f"{each}." for each in sentences)
        yield from tables

    def _fields(self, schema: dict[str, Any], note: str) -> str:
        """Return a Markdown table of an object's fields. `note` marks the required fields."""
        required = schema.get("required", ())
        rows = (
            (f"`{name}`", self._type(field) + (f"; {note}" if name in required else ""))
            for name, field in schema.get("properties", {}).items()
        )
        return table(("field", "type"), rows)

    def _type(self, schema: dict[str, Any]) -> str:
        match schema:
            case {"$ref": str(reference)}:
                name = reference.rpartition("/")[2]
                if name not in self._objects:
                    self._objects.append(name)
                return link(name)
            case {"anyOf": list(choices)} | {"oneOf": list(choices)}:
                return " or ".join(dict.fromkeys(map(self._type, choices)))
            case {"enum": list(values)}:
                return " or ".join(f"`{json.dumps(value)}`" for value in values)
            case {"type": "array", "items": dict(item)}:
                return f"list of {self._type(item)}"
            case {"properties": dict(fields)} if fields:
                return f"object with {', '.join(f'`{name}`' for name in fields)}"
            case {"additionalProperties": dict(value)}:
                return f"map of {self._type(value)}"
            case {"contentEncoding": str(encoding)}:
                return f"string in {encoding}"
            case {"examples": [example, *_], "type": str(name)}:
                return f"{name} such as `{json.dumps(example)}`"
            case {"type": str(name)}:
                return name
            case {"type": list(names)}:
                return " or ".join(names)
        return "any value"


def _overview(operations: list[_Operation], *, linked: bool) -> str:
    rows = (
        (link(title) if linked else f"`{title}`", escaped(fields["summary"]))
        for title, fields in operations
    )
    return table(("request", "purpose"), rows)


def _error_table(errors: list[tuple[str, str]]) -> str:
    by_status = defaultdict[str, list[str]](list)
    for status, text in errors:
        # Text that contains backticks needs double backticks around it.
        by_status[status].append(re.sub(r"^`(.*`.*)`$", r"`` \1 ``", text))
    return table(("status", "error"), ((s, " · ".join(texts)) for s, texts in by_status.items()))
