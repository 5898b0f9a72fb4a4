"""Builds the manual as a site. `make docs` runs `python -m tools.docs.manual build/docs`.

The pages in `registry/docs` link to files all over the repository. This module copies the pages
and every file that they lead to into one folder, and corrects the links. Zensical then builds the
site from that folder, and fails on a link to a page or a heading that does not exist.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import textwrap
import tomllib
from pathlib import Path
from typing import Any

from registry.cli.manual import text_of

REPOSITORY = Path(__file__).resolve().parents[3]
DOCS = REPOSITORY / "registry" / "docs"
CONFIG = tomllib.loads((DOCS / "site" / "zensical.toml").read_text("utf-8"))["project"]
ASSETS = (*DOCS.glob("site/site.*"), REPOSITORY / "registry" / "ui" / "src" / "icon.svg")
PICTURES = {".png", ".svg"}

#: Code is matched only to be skipped: `handlers[name](request)` is no link.
_LINK = re.compile(
    r"^ *(?P<fence>```+).*?^ *(?P=fence)|`[^`]+`|\]\((?!\w+:)(?P<file>[^)\s#]+)", re.M | re.S
)
_LIST_ITEM = re.compile(
    r"^(?P<fence>```+)(?s:.*?)^(?P=fence)|^(?P<first>(?:\d+\.|[-*]) .*\n)(?P<rest>(?:\n*  .*\n)+)",
    re.M,
)


class ManualError(Exception):
    """The site cannot be built. The message names the page."""


def place_of(source: Path) -> Path:
    """Return the path of a file or folder of the repository among the site's pages."""
    if source.is_relative_to(DOCS):
        place = source.relative_to(DOCS)
    else:
        place = "repository" / source.relative_to(REPOSITORY)
    if source.is_dir():
        return place / "README.md"
    return place if source.suffix in {".md", *PICTURES} else place.with_name(f"{place.name}.md")


def with_wide_lists(text: str) -> str:
    """Indent the content of list items by four spaces. Zensical needs that; a forge does not."""

    def widen(found: re.Match[str]) -> str:
        if found["fence"]:
            return found[0]
        rest = textwrap.indent(with_wide_lists(textwrap.dedent(found["rest"])), "    ")
        has_blocks = "\n\n" in f"\n{rest}" or "```" in rest
        return found["first"] + rest + ("\n" if has_blocks else "")

    return _LIST_ITEM.sub(widen, text)


def markdown_of(source: Path) -> str:
    """Return the page for a document, for a folder, or for a file of code."""
    title = f"# `{source.relative_to(REPOSITORY)}`\n\n"
    if source.is_dir():
        names = sorted(each.name for each in source.iterdir() if each.name[0] not in "._")
        return title + "".join(f"- [`{name}`]({name})\n" for name in names)
    text = text_of(source)
    if source.suffix == ".md":
        return with_wide_lists(text)
    return f"---\nsearch:\n  exclude: true\n---\n{title}`````{source.suffix[1:]}\n{text}\n`````\n"


class Pages:
    """The folder from which the site is built."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._added: set[Path] = set()

    def add(self, source: Path) -> Path:
        """Copy a file and all that it links to. Returns its path within the folder."""
        if (source / "README.md").exists():
            source /= "README.md"
        place = place_of(source)
        if source not in self._added:
            self._added.add(source)
            copy = self._folder / place
            copy.parent.mkdir(parents=True, exist_ok=True)
            if source.suffix in PICTURES:
                shutil.copyfile(source, copy)
            else:
                text = _LINK.sub(lambda found: self._link(source, found), markdown_of(source))
                copy.write_text(text, "utf-8")
        return place

    def _link(self, source: Path, found: re.Match[str]) -> str:
        if not found["file"]:
            return found[0]
        target = ((source if source.is_dir() else source.parent) / found["file"]).resolve()
        if not target.exists() or not target.is_relative_to(REPOSITORY):
            name = source.relative_to(REPOSITORY)
            raise ManualError(f"{name} links to {found['file']}, which is not in the repository")
        return f"]({os.path.relpath(self.add(target), place_of(source).parent)}"


def navigation(entries: list[Any], pages: Pages, listed: set[Path]) -> list[Any]:
    """Add the pages that `entries` name to `pages` and `listed`. Returns Zensical's `nav`."""

    def places(pattern: str) -> list[str]:
        sources = sorted(each.resolve() for each in DOCS.glob(pattern))
        if not sources:
            raise ManualError(f"the navigation names {pattern}, which does not exist")
        listed.update(sources)
        return [pages.add(source).as_posix() for source in sources]

    nav: list[Any] = []
    for entry in entries:
        if isinstance(entry, str):
            nav += places(entry)
            continue
        ((title, below),) = entry.items()
        is_page = isinstance(below, str)
        nav.append({title: places(below)[0] if is_page else navigation(below, pages, listed)})
    return nav


def build(folder: Path) -> Path:
    """Build the site below `folder`, and return the folder to serve. Raises `ManualError`."""
    for old in ("pages", "site"):
        shutil.rmtree(folder / old, ignore_errors=True)
    listed: set[Path] = set()
    nav = navigation(CONFIG["nav"], Pages(folder / "pages"), listed)
    if missing := sorted(page.name for page in set(DOCS.rglob("*.md")) - listed):
        raise ManualError(f"add {', '.join(missing)} to `nav` in registry/docs/site/zensical.toml")
    (folder / "pages" / "site").mkdir()
    for asset in ASSETS:
        shutil.copy(asset, folder / "pages" / "site")
    # JSON is YAML, which Zensical reads as well. The standard library cannot write TOML.
    written = folder / "mkdocs.yml"
    written.write_text(json.dumps({**CONFIG, "nav": nav, "docs_dir": "pages", "site_dir": "site"}))
    command = [sys.executable, "-m", "zensical", "build", "--strict", "--clean", "-f", str(written)]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if done.returncode:
        raise ManualError(done.stdout)
    return folder / "site"


def main(folder: str) -> None:
    try:
        site = build(Path(folder))
    except ManualError as error:
        sys.exit(str(error))
    print(f"The manual is in {site}.")


if __name__ == "__main__":
    main(*sys.argv[1:])
