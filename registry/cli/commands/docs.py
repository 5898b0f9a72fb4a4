"""`docs`: the documents in `registry/docs`, on the command line."""

import sys
from pathlib import Path

from registry.cli.command import FORMAT, PROGRAM, CommandError, Invocation, command
from registry.cli.manual import DIRECTORY, text_of
from registry.cli.output import print_json, table


@command("docs [options] [NAME]", FORMAT, http="", is_read=True)
def show(call: Invocation) -> None:
    """Lists the documents of this program, or shows one of them.

    $ registry docs operations
    $ registry docs settings
    """
    for_users = DIRECTORY.glob("*.md")
    for_contributors = DIRECTORY.glob("contributors/*.md")
    documents = {path.stem: path for path in (*sorted(for_users), *sorted(for_contributors))}
    if not call.arguments:
        summaries = {name: _summary(path) for name, path in documents.items()}
        if call.wants_json:
            print_json(summaries)
        else:
            print(table(list(summaries.items())))
        return
    name = call.only_argument("NAME")
    path = documents.get(name.removesuffix(".md"))
    if path is None:
        raise CommandError(f"There is no document {name}; `{PROGRAM} docs` lists them.")
    text = text_of(path)
    if call.wants_json:
        print_json({"Name": path.stem, "Text": text})
        return
    _print(text)


def _summary(path: Path) -> str:
    """The part of the title after the colon: `# Gossip: the membership protocol`."""
    with path.open(encoding="utf-8") as file:
        return file.readline().strip().partition(": ")[2]


def _print(text: str) -> None:
    if not sys.stdout.isatty():
        print(text.rstrip("\n"))
        return
    import pydoc  # imported here, because it loads slowly

    pydoc.pager(text)
