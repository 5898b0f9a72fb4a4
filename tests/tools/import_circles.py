"""Contracts for import-linter: neither modules nor sibling folders import each other in a circle.

Both count all imports, also those inside functions and those only for types. Its own
`acyclic_siblings` asks for more: it also forbids a folder and a module beside it to use each other.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, output


def _circle(importers: Mapping[str, Iterable[str]]) -> list[str]:
    """Return names of which each imports the next, with the first again at the end; or none."""
    try:
        TopologicalSorter(importers).prepare()
    except CycleError as error:
        return list(error.args[1])
    return []


class NoImportCircles(Contract):
    """No module imports itself through other modules."""

    def check(self, graph: ImportGraph, verbose: bool, **kwargs: object) -> ContractCheck:
        importers = {name: graph.find_modules_that_directly_import(name) for name in graph.modules}
        circle = _circle(importers)
        return ContractCheck(kept=not circle, metadata={"circle": circle})

    def render_broken_contract(self, check: ContractCheck) -> None:
        output.print_error(" -> ".join(check.metadata["circle"]))


class NoFolderCircles(Contract):
    """The folders in each package have an order."""

    def check(self, graph: ImportGraph, verbose: bool, **kwargs: object) -> ContractCheck:
        folders = {name.rpartition(".")[0] for name in graph.modules}
        imports: dict[str, dict[str, str]] = defaultdict(dict)  # by imported and importing folder
        for importer in sorted(graph.modules):
            for imported in sorted(graph.find_modules_directly_imported_by(importer)):
                user, used = _siblings(importer, imported)
                parent = user.rpartition(".")[0]
                if {user, used} <= folders and parent:
                    imports[used].setdefault(user, f"{importer} -> {imported}")
        circle = [imports[used][user] for user, used in pairwise(_circle(imports))]
        return ContractCheck(kept=not circle, metadata={"circle": circle})

    def render_broken_contract(self, check: ContractCheck) -> None:
        for line in check.metadata["circle"]:
            output.print_error(line)


def _siblings(first: str, second: str) -> tuple[str, str]:
    """Return both names up to the first part that differs; "" if one contains the other."""
    one = first.split(".")
    other = second.split(".")
    for depth, (mine, theirs) in enumerate(zip(one, other, strict=False), start=1):
        if mine != theirs:
            return ".".join(one[:depth]), ".".join(other[:depth])
    return "", ""
