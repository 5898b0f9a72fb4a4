"""Applies the edits of `table.py` to the source of functions, and to a copy of the repository."""

import inspect
import shutil
import tempfile
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from mutations.table import RULES

ROOT = Path(__file__).resolve().parents[2]


def file_of(function: Any) -> Path:
    """Return the function's file, relative to the repository."""
    return Path(inspect.getfile(inspect.unwrap(function))).resolve().relative_to(ROOT)


def edited_functions(*rules: str) -> dict[Any, str]:
    """Return the new source of each changed function, without the indentation of its class.

    Raises `LookupError` if an edit does not fit the source any more.
    """
    sources: dict[Any, str] = {}
    for rule in rules:
        for function, snippet, replacement in RULES[rule].edits:
            source = sources.get(function) or textwrap.dedent(inspect.getsource(function))
            if (count := source.count(snippet)) != 1:
                raise LookupError(
                    f"cannot leave out {rule}: {function.__qualname__} must contain the text "
                    f"{snippet!r} once, not {count} times; adapt the rule's entry in RULES"
                )
            sources[function] = source.replace(snippet, replacement)
    return sources


def edited_files(rule: str) -> dict[Path, str]:
    """Return the new text of each changed file."""
    files: dict[Path, list[str]] = {}
    for function, source in edited_functions(rule).items():
        path = file_of(function)
        (old, first) = inspect.getsourcelines(function)
        lines = files.setdefault(path, (ROOT / path).read_text().splitlines(keepends=True))
        new = textwrap.indent(source, old[0].removesuffix(old[0].lstrip()))
        # The list keeps its length, so the line numbers of further edits stay valid.
        lines[first - 1 : first - 1 + len(old)] = [new] + [""] * (len(old) - 1)
    return {path: "".join(lines) for path, lines in files.items()}


@contextmanager
def copy_without(rule: str) -> Iterator[Path]:
    """Yield a temporary directory with the package and its tests, but without the rule."""
    files = edited_files(rule)
    with tempfile.TemporaryDirectory(prefix="registry-mutation-") as name:
        copy = Path(name).resolve()
        ignore = shutil.ignore_patterns("node_modules", "*.pyc.*")
        for folder in ("registry", "tests"):
            shutil.copytree(ROOT / folder, copy / folder, ignore=ignore)
        shutil.copy(ROOT / "pyproject.toml", copy)
        for path, text in files.items():
            (copy / path).write_text(text)
        yield copy
