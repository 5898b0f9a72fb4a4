"""The short form of each reference page, for people who read its file in the repository.

The whole references are too large to commit, so a file has one line for each entry. The hooks and
their types are there in full, and so is each entry that a page of the manual links to.
"""

import re
from collections.abc import Iterator

from registry.cli.manual import DIRECTORY, generated_part

_LINK = re.compile(r"\[([^]]+)\]\(#([^)]*)\)")


def anchor_of(heading: str) -> str:
    """Return the fragment of a link to a heading, as GitHub makes it."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def _parts(text: str, level: str) -> list[tuple[str, str]]:
    """Return the title and the text of each heading that starts with the pattern `level`."""
    return re.findall(rf"(?ms)^{level} ([^\n]+)\n(.*?)(?=^{level} |\Z)", text)


def _first_sentence(text: str) -> str:
    prose = re.sub(r"(?ms)^```.*?^```", "", text).strip()
    paragraph = " ".join(prose.partition("\n\n")[0].split())
    return re.split(r"(?<=\.) (?=[A-Z`])", paragraph)[0]


def _commands(page: str) -> Iterator[str]:
    for _, text in _parts(page, "###?"):
        if usage := re.match(r"\s*```text\n(registry .*)", text):
            yield f"- `{usage[1].replace(' [options]', '')}`: {_first_sentence(text)}"


def _entries(page: str, wanted: str) -> Iterator[str]:
    """Yield a line for each entry whose title matches `wanted`, below its section's heading."""
    for heading, section in _parts(page, "##"):
        entries = [each for each in _parts(section, "###") if re.match(wanted, each[0])]
        if entries:
            yield f"\n## {heading}\n"
        for title, text in entries:
            facts = re.search(r"(?m)^> (.*)", text)
            suffix = f" ({facts[1].replace(' · needs a restart', '')})" if facts else ""
            yield f"- {title}: {_first_sentence(text)}{suffix}"


def _linked_entries(name: str, page: str) -> Iterator[str]:
    """Yield the whole entries of `page` that the manual links to."""
    manual = "".join(each.read_text() for each in DIRECTORY.rglob("*.md"))
    linked = set(re.findall(rf"[(/]{re.escape(name)}#([^)]+)\)", manual))
    entries = [each for each in _parts(page, "###?") if anchor_of(each[0]) in linked]
    if entries:
        yield "\n## Entries that other pages link to"
    for title, text in entries:
        yield f"\n### {title}\n{text.rstrip()}"


def summary(name: str) -> str:
    """Return the short form of the generated part of a page, such as "settings.md"."""
    page = generated_part(name)
    match name:
        case "commands.md":
            lines = list(_commands(page))
        case "http-api.md":
            lines = list(_entries(page, r"`[A-Z]+ /"))
        case "settings.md":
            lines = list(_entries(page, "`"))
        case "hooks.md":
            hooks, page = re.split(r"\n(?=## Names in registry\.plugin_api\n)", page)
            lines = [hooks.rstrip(), *_entries(page, "`")]
        case _:
            return page.strip()
    text = "\n".join([*lines, *_linked_entries(name, page)]).strip()
    anchors = {anchor_of(title) for title, _ in _parts(text, "###?")}
    return _LINK.sub(lambda link: link[0] if link[2] in anchors else link[1], text)
