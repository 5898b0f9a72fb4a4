"""Remove each rule from a copy of the source, and print the test or the seed that notices it."""

import argparse
import inspect
import os
import re
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from mutations.edits import ROOT, copy_without, file_of
from mutations.rule import Rule, Seed
from mutations.table import RULES

#: These errors show a mistake in the replacement, not the loss of the rule.
_BROKEN_EDIT = re.compile(
    r"\b(Name|UnboundLocal|Import|ModuleNotFound|Syntax|Attribute|Type)Error|cannot leave out"
)


class NotCaughtError(Exception):
    """The catcher proves nothing about its rule."""


def place(rule: Rule) -> str:
    """Return the file and the line of the rule's first edit."""
    function, snippet, _ = rule.edits[0]
    lines, first = inspect.getsourcelines(function)
    before = textwrap.dedent("".join(lines)).partition(snippet)[0]
    line = first + before.count("\n")
    return f"{file_of(function)}:{line}"


def run_in(root: Path, *words: str) -> tuple[int, str]:
    """Return the status and the output of `python -m WORDS` with the source in `root`."""
    variables = {"PYTHONPATH": f"{root}{os.pathsep}{root / 'tests'}", "PYTHONHASHSEED": "0"}
    command = [sys.executable, "-m", "mutations.launcher", *words]
    ended = subprocess.run(
        command, cwd=root, env=os.environ | variables, capture_output=True, text=True
    )
    output = ended.stdout + ended.stderr
    if f"imported {root / 'registry' / '__init__.py'}" not in output:
        raise NotCaughtError(f"the run did not import the package in {root}:\n{output}")
    return ended.returncode, output


def violation(status: int, output: str, pattern: str) -> re.Match[str]:
    """Return the failure in the output of a mutated run, or raise `NotCaughtError`."""
    if status == 0:
        raise NotCaughtError("the mutation survives")
    found = re.search(pattern, output, re.MULTILINE)
    if not found or _BROKEN_EDIT.search(output):
        raise NotCaughtError(f"the failure is no violation:\n{output}")
    return found


def _by_test(copy: Path, test: str) -> str:
    command = ["pytest", "-qx", "-rf", "--tb=short", "-pno:cacheprovider", f"tests/unit/{test}"]
    violation(*run_in(copy, *command), "^FAILED ")
    if run_in(ROOT, *command)[0]:
        raise NotCaughtError(f"{test} fails with the rule, too")
    return test


def _by_seed(copy: Path, seed: Seed) -> str:
    command = ["simulation", "--jobs", "1", *seed.options.split(), "--seeds"]
    status, output = run_in(copy, *command, str(seed.number))
    if status == 0:
        status, output = run_in(copy, *command, "0-1999")
    number, check = violation(status, output, r"^seed (\d+) FAILED ([^:\n]+)").groups()
    if run_in(ROOT, *command, number)[0]:
        raise NotCaughtError(f"seed {number} {seed.options} fails with the rule, too")
    return f"seed {number} {seed.options} ({check})"


def _judge(name: str) -> tuple[bool, str]:
    by = RULES[name].catcher
    try:
        with copy_without(name) as copy:
            return True, _by_seed(copy, by) if isinstance(by, Seed) else _by_test(copy, by)
    except (NotCaughtError, LookupError) as error:
        return False, f"NOT CAUGHT: {error}"


def main() -> int:
    parser = argparse.ArgumentParser("python -m mutations", description=__doc__)
    parser.add_argument("rules", nargs="*", help="default: all")
    names = parser.parse_args().rules or list(RULES)
    if unknown := [name for name in names if name not in RULES]:
        parser.error(f"unknown rules: {', '.join(unknown)}")
    caught = 0
    with ThreadPoolExecutor(2) as pool:
        for name, (is_caught, text) in zip(names, pool.map(_judge, names), strict=True):
            print(f"{name:21} {place(RULES[name]):44} {text}", flush=True)
            caught += is_caught
    print(f"{caught} of {len(names)} mutations caught")
    return int(caught < len(names))
