"""Each block of the manual is run by somebody, or says why it cannot be."""

import re
from pathlib import Path

import pytest

from tools.docs.blocks import PAGES, RUNNER_MARKS, Block, blocks, recipes
from tools.docs.terminal import FOLLOWED, steps_of
from tools.releases.requirements import REPOSITORY


def is_left_out(block: Block, page: Path) -> bool:
    if block.language == "text" or RUNNER_MARKS & block.marks.keys():
        return False
    return page.name not in FOLLOWED or not steps_of(block)


def name_of(page: Path) -> str:
    return page.parent.name if page.name == "README.md" else page.name


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_each_block_is_run_or_says_why_not(page: Path) -> None:
    left_out = [each.text for each in blocks(page.read_text()) if is_left_out(each, page)]
    assert not left_out, "mark these blocks as tests/tools/docs/blocks.py describes"


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_a_test_that_is_said_to_run_a_block_reads_its_page(page: Path) -> None:
    runners = {each.marks.get("run by") for each in blocks(page.read_text())}
    for runner in filter(None, {*runners, FOLLOWED.get(page.name)}):
        source = (REPOSITORY / runner).read_text()
        assert page.name in source or "FOLLOWED" in source, f"{runner} does not read the page"


def test_the_campaign_takes_each_block_that_is_marked_for_it() -> None:
    files = [*REPOSITORY.glob("tests/hosts/*.py"), *REPOSITORY.glob("tests/support/hosts/*.py")]
    taken = {name for file in files for name in re.findall(r'recipe\("(.*?)"', file.read_text())}
    assert sorted(each.marks["hosts"] for each in recipes()) == sorted(taken)


@pytest.mark.parametrize(
    ("page", "text", "expected"),
    [
        ("keys.md", "```console\n$ a\n```", False),
        ("keys.md", "Save this as `a.hcl`:\n\n```hcl\na = 1\n```", False),
        ("keys.md", "```text\noutput\n```", False),
        ("keys.md", "```hcl\na = 1\n```", True),
        ("keys.md", "```python\na\n```", True),
        ("keys.md", "```console\nno prompt\n```", True),
        ("install.md", "```console\n$ a\n```", True),
        ("install.md", "<!-- hosts: a -->\n```console\n$ a\n```", False),
    ],
)
def test_which_blocks_count_as_left_out(page: str, text: str, expected: bool) -> None:
    (block,) = blocks(text)
    assert is_left_out(block, Path(page)) == expected
