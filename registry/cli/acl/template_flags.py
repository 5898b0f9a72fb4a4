"""Reads templated policies from flags and from files."""

from typing import Any

from registry.cli.acl.objects import Fields, read_text
from registry.cli.command import CommandError, Invocation, fails_as
from registry.errors import Rejected
from registry.values.text.goflags import Flag

VAR = Flag("var", "A variable of the templated policy, as name:VALUE.", repeat=True)


def template_flags(prefix: str = "", verb: str = "use") -> tuple[Flag, Flag]:
    name = f"{prefix}templated-policy"
    return (
        Flag(
            name,
            f"A templated policy to {verb}, such as builtin/dns. See -var.",
            default="",
            once=True,
        ),
        Flag(
            f"{name}-file",
            f"File with one or more templated policies to {verb}.",
            default="",
            metavar="path",
            once=True,
        ),
    )


def given_templates(call: Invocation, name_flag: str, file_flag: str) -> list[Fields]:
    """Return the templated policies from `name_flag` (with -var) and from the file `file_flag`."""
    found = _read_file(call[file_flag]) if call[file_flag] else []
    if call[name_flag]:
        variables = dict(map(_variable, call["var"]))
        if len({name.lower() for name in variables}) < len(call["var"]):
            raise CommandError(f"Give each -var only once; use -{file_flag} for several policies")
        with fails_as("Error in -var"):
            found.insert(0, _template(call[name_flag], variables))
    return found


def _variable(text: str) -> tuple[str, str]:
    name, colon, value = text.partition(":")
    if not colon:
        raise CommandError(f'Malformed -var argument: "{text}": expected name:VALUE')
    return name, value


def _read_file(path: str) -> list[Fields]:
    """The blocks `TemplatedPolicy "builtin/service" { Name = "web" }` of a file."""
    from registry.acl.rules import named_blocks  # imported here: few commands need the parser
    from registry.values.text.hcl import HclReader, validate_clear

    text = read_text(f"@{path}", "Error loading templated policies:")
    with fails_as(f"Error loading templated policies: {path}"):
        document = HclReader(text, joins_lists=True).read()
        validate_clear(text)
        if {word.lower() for word in document} != {"templatedpolicy"}:
            raise Rejected('expected blocks such as TemplatedPolicy "builtin/node" { Name = "a" }')
        return [
            _template(name, body)
            for word, blocks in document.items()
            for name, body in named_blocks(word, blocks)
        ]


def _template(name: str, body: dict[str, Any]) -> Fields:
    template: Fields = {"TemplateName": name}
    for key, value in body.items():
        if key.lower() == "name":
            template["TemplateVariables"] = {"Name": value}
        elif key.lower() == "datacenters" and isinstance(value, list):
            template["Datacenters"] = value
        else:
            raise Rejected(f'unknown variable "{key}": templated policies have only "name"')
    return template
