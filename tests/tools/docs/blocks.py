"""The fenced blocks of the manual, and the comments that say who runs each of them.

A comment on a line before a block is a *mark*. One of these says who runs the block:

    <!-- hosts: NAME -->        the campaign `hosts`, which takes it with `recipe("NAME")`
    <!-- run by: FILE -->       another test, such as tests/clients/test_traffic.py
    <!-- not run: REASON -->    nobody, because it needs what no test can have

A block without such a mark is typed or saved by `terminal.follow`, or it is `text`, which only
shows output. `terminal.py` describes the other marks.
"""

import re
import textwrap
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cache

from tools.docs.manual import DOCS
from tools.releases.requirements import REPOSITORY

BLOCK = re.compile(
    r"^(?P<marks>(?: *<!--[^\n]*-->\n+)*)"
    r"(?P<indent> *)```(?P<language>\w*)\n(?P<text>.*?)^(?P=indent)```",
    re.M | re.S,
)
RUNNER_MARKS = {"hosts", "run by", "not run"}
_MARKS = {*RUNNER_MARKS, "status", "repeat", "keeps running"}

#: The code writes these pages. Their blocks are signatures, not recipes.
_GENERATED = {"commands.md", "hooks.md", "http-api.md", "metrics.md", "settings.md"}
#: The pages that tell a user what to do.
PAGES = [
    *(page for page in sorted(DOCS.glob("*.md")) if page.name not in _GENERATED),
    *sorted(REPOSITORY.glob("plugins/*/README.md")),
]


@dataclass(frozen=True, slots=True)
class Block:
    """A block's text without its indentation, and the paragraph before it as one line."""

    language: str
    text: str
    marks: Mapping[str, str]
    paragraph: str

    def replacing(self, example: str, own: str) -> Block:
        """Put the reader's own value in place of an example, such as a host name or a token."""
        assert example in self.text, f"the block has no {example!r}:\n{self.text}"
        return replace(self, text=self.text.replace(example, own))


def blocks(page: str) -> Iterator[Block]:
    """Yield the blocks of a page's text. Raises `ValueError` for a mark that means nothing."""
    start = 0
    for found in BLOCK.finditer(page):
        marks = dict(re.findall(r"<!-- *(.*?)(?:: (.*?))? *-->", found["marks"]))
        if not marks.keys() <= _MARKS or not all(marks.values()):
            raise ValueError(f"an unknown mark, or one without a reason: {found['marks']}")
        paragraph = " ".join(page[start : found.start()].strip().rpartition("\n\n")[2].split())
        yield Block(found["language"], textwrap.dedent(found["text"]), marks, paragraph)
        start = found.end()


@cache
def recipes() -> list[Block]:
    """Return the blocks of all pages that the campaign `hosts` runs."""
    return [each for page in PAGES for each in blocks(page.read_text()) if "hosts" in each.marks]


def recipe(name: str) -> Block:
    """Return the block that has the mark `<!-- hosts: NAME -->`."""
    (found,) = (each for each in recipes() if each.marks["hosts"] == name)
    return found


def properties(page: str, name: str) -> dict[str, str]:
    """Return the values of the page's one block of Java properties that sets `name`."""
    (found,) = (each for each in blocks((DOCS / page).read_text()) if f"{name}=" in each.text)
    return dict(line.partition("=")[::2] for line in found.text.splitlines())
