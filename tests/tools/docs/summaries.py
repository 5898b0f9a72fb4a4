"""The short form of each reference page, for people who read its file in the repository.

The whole references are too large to commit, so a file has one line for each entry.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from registry.cli.manual import generated_part

_LINK = re.compile(r"\[([^]]+)\]\(#[^)]*\)")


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


def summary(name: str) -> str:
    """Return the short form of the generated part of a page, such as "settings.md"."""
    page = _LINK.sub(r"\1", generated_part(name))  # most headings are not in the short form
    match name:
        case "commands.md":
            lines = _commands(page)
        case "http-api.md":
            lines = _entries(page, r"`[A-Z]+ /")
        case "hooks.md" | "settings.md":
            lines = _entries(page, "`")
        case _:
            return page.strip()
    return "\n".join(lines).strip()
