"""The documents are true: what they mention exists, and what the code cites is in them."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
import registry_consul_move

from registry.cli.manual import text_of
from registry.cli.table import COMMANDS, longest_name
from tools.docs.summaries import anchor_of

REPOSITORY = Path(__file__).resolve().parents[2]
DOCS = REPOSITORY / "registry" / "docs"
DOCUMENTS = [REPOSITORY / "README.md", *sorted(DOCS.rglob("*.md"))]
DOCUMENTS += sorted(REPOSITORY.glob(".github/*.md"))

#: Consensus has numbered rules (R-), invariants (I-) and rules of storage and promises (S-).
_RULE = re.compile(r"\b[RIS]-[1-9]\d*\b")
_NUMBER = r"\d+(?:\.\d+)*"
_NUMBERS = rf"{_NUMBER}(?:(?:,| and|, and| to) {_NUMBER})*"
_SECTIONS = re.compile(rf"\b[Ss]ections? ({_NUMBERS})( of the thesis)?")
_PAPERS = re.compile(r"(?:thesis|SWIM|Lifeguard|RFC \d+|paper),? $")
_DOCUMENT = re.compile(r"(\w+)\.md`?,? $")


def name_of(path: Path) -> str:
    return str(path.relative_to(REPOSITORY))


@cache
def sources() -> list[Path]:
    """All files that can cite a document."""
    found = (
        path
        for top in ("registry", "plugins", "tests")
        for kind in ("*.py", "*.md", "*.tmpl")
        for path in (REPOSITORY / top).rglob(kind)
    )
    own = Path(__file__).resolve()
    return sorted(p for p in found if "node_modules" not in p.parts and p != own)


def without_code(text: str) -> str:
    return re.sub(r"(?ms)^ *```.*?^ *```", "", text)


@cache
def headings(document: Path) -> list[str]:
    return re.findall(r"(?m)^#+ (.*)", without_code(text_of(document)))


def sections(document: Path) -> set[str]:
    """The numbers of its sections: `## 5.3 Suspicion timer`."""
    numbers = (re.match(rf"({_NUMBER})\.? ", heading) for heading in headings(document))
    return {found[1] for found in numbers if found}


@cache
def anchors(document: Path) -> set[str]:
    """The fragments that lead to a heading both in the file and on the site."""
    in_file = re.findall(r"(?m)^#+ (.*)", without_code(document.read_text()))
    return set(map(anchor_of, in_file)) & set(map(anchor_of, headings(document)))


def markdown_files() -> list[Path]:
    tops = ("registry", "plugins", "tests", "examples", "config.d", ".github")
    found = (path for top in tops for path in (REPOSITORY / top).rglob("*.md"))
    ours = (p for p in found if not {"node_modules", "build"} & {*Path(name_of(p)).parts})
    return [*REPOSITORY.glob("*.md"), *sorted(ours)]


def cited_sections(path: Path) -> Iterator[tuple[str, str]]:
    """Pairs of document and section number. A citation without a source means the document itself,
    or the one about the package."""
    default = "gossip" if "membership" in path.parts else "consensus"
    default = path.stem if DOCS in path.parents else default
    text = " ".join(line.strip(" #:*") for line in path.read_text().splitlines())
    for found in _SECTIONS.finditer(text):
        before = text[max(0, found.start() - 40) : found.start()]
        if found[2] or _PAPERS.search(before):
            continue
        document = _DOCUMENT.search(before)
        for number in re.findall(_NUMBER, found[1]):
            yield document[1] if document else default, number


def test_cited_rules_are_in_the_document_about_consensus() -> None:
    text = (DOCS / "contributors/consensus.md").read_text()
    defined = set(re.findall(r"(?m)^(?:\*\*|\| )([RIS]-\d+)\b", text))
    missing = {
        f"{name_of(path)}: {rule}"
        for path in sources()
        for rule in _RULE.findall(path.read_text())
        if rule not in defined
    }
    assert not missing


def test_cited_sections_exist() -> None:
    known = {document.stem: sections(document) for document in DOCS.rglob("*.md")}
    missing = {
        f"{name_of(path)}: {document}.md, section {number}"
        for path in sources()
        if "section" in path.read_text().lower()
        for document, number in cited_sections(path)
        if number not in known.get(document, ())
    }
    assert not missing


@cache
def names_in(path: Path) -> set[str]:
    """Names that a module defines, and `Class.name` for the members of its classes."""

    def defined(body: list[ast.stmt], prefix: str = "") -> Iterator[str]:
        for node in body:
            match node:
                case ast.ClassDef():
                    yield prefix + node.name
                    yield from defined(node.body, f"{prefix}{node.name}.")
                case ast.FunctionDef() | ast.AsyncFunctionDef():
                    yield prefix + node.name
                case (
                    ast.Assign(targets=[ast.Name(id=name)])
                    | ast.AnnAssign(target=ast.Name(id=name))
                ):
                    yield prefix + name

    return set(defined(ast.parse(path.read_text()).body))


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_mentioned_files_and_names_exist(document: Path) -> None:
    tops = "registry|tests|plugins|examples"
    mentioned = re.findall(rf"`((?:{tops})/[\w./-]+)(?:::([\w.]+))?`", document.read_text())
    missing = []
    for file, name in mentioned:
        path = REPOSITORY / file
        if not path.exists() or (name and name not in names_in(path)):
            missing.append(f"{file}::{name}" if name else file)
    assert not missing


@pytest.mark.parametrize("document", markdown_files(), ids=name_of)
def test_links_lead_somewhere(document: Path) -> None:
    broken = []
    prose = re.sub(r"`[^`\n]+`", "", without_code(document.read_text()))
    for target in re.findall(r"\]\(([^)\s]+)\)", prose):
        if target.startswith(("http://", "https://")):
            continue
        file, _, anchor = target.partition("#")
        path = (document.parent / file).resolve() if file else document
        if anchor and path.is_dir():
            path /= "README.md"
        if not path.exists() or (anchor and anchor not in anchors(path)):
            broken.append(target)
    assert not broken


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_commands_and_make_targets_exist(document: Path) -> None:
    text = document.read_text()
    words = re.findall(r"(?m)^ *\$ registry ([a-z].*)", text)
    words += re.findall(r"`registry ([a-z][^`]*)`", text)
    known = {*COMMANDS, *(each.name for each in registry_consul_move.registry_cli_commands())}
    groups = {name.split()[0] for name in known}
    unknown = [
        each for each in words if each not in groups and not longest_name(each.split(), known)
    ]
    targets = set(re.findall(r"(?m)^([a-z-]+):", (REPOSITORY / "Makefile").read_text()))
    unknown += set(re.findall(r"(?:^ *\$ |`)make ([a-z-]+)", text, re.MULTILINE)) - targets
    assert not unknown


def test_log_lines_for_operators_are_in_the_code() -> None:
    _, _, table = (DOCS / "troubleshooting.md").read_text().partition("\n## Log lines\n")
    lines = re.findall(r"(?m)^\| `([^`]+)` \|", table)
    code = "".join(path.read_text() for path in (REPOSITORY / "registry").rglob("*.py"))
    joined = re.sub(r'"\s*\n\s*f?"', "", code)  # texts that continue on the next line
    assert lines
    assert [line for line in lines if line not in joined] == []
