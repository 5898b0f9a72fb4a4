"""Remove each rule, and print the test or the seed that notices it."""

import argparse
import inspect
import os
import re
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from mutations.table import RULES, Rule, Seed

ROOT = Path(__file__).parents[2]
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
    return f"{os.path.relpath(inspect.getfile(function), ROOT)}:{line}"


def _run(*words: str, without: str = "") -> tuple[int, str]:
    variables = {"PYTHONPATH": "tests", "PYTHONHASHSEED": "0", "REGISTRY_WITHOUT": without}
    command = [sys.executable, "-m", *words]
    ended = subprocess.run(
        command, cwd=ROOT, env=os.environ | variables, capture_output=True, text=True
    )
    return ended.returncode, ended.stdout + ended.stderr


def violation(status: int, output: str, pattern: str) -> re.Match[str]:
    """Return the failure in the output of a mutated run, or raise `NotCaughtError`."""
    if status == 0:
        raise NotCaughtError("the mutation survives")
    found = re.search(pattern, output, re.MULTILINE)
    if not found or _BROKEN_EDIT.search(output):
        raise NotCaughtError(f"the failure is no violation:\n{output}")
    return found


def _by_test(name: str, test: str) -> str:
    command = ["pytest", "-qx", "-rf", "--tb=short", "-pno:cacheprovider", "-pmutations.plugin"]
    violation(*_run(*command, f"tests/unit/{test}", without=name), "^FAILED ")
    if _run(*command, f"tests/unit/{test}")[0]:
        raise NotCaughtError(f"{test} fails with the rule, too")
    return test


def _by_seed(name: str, seed: Seed) -> str:
    command = ["simulation", "--jobs", "1", *seed.options.split(), "--seeds"]
    status, output = _run(*command, str(seed.number), "--without", name)
    if status == 0:
        status, output = _run(*command, "0-1999", "--without", name)
    number, check = violation(status, output, r"^seed (\d+) FAILED ([^:\n]+)").groups()
    if _run(*command, number)[0]:
        raise NotCaughtError(f"seed {number} {seed.options} fails with the rule, too")
    return f"seed {number} {seed.options} ({check})"


def _judge(name: str) -> tuple[bool, str]:
    by = RULES[name].catcher
    try:
        return True, _by_seed(name, by) if isinstance(by, Seed) else _by_test(name, by)
    except NotCaughtError as error:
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
            print(f"{name:18} {place(RULES[name]):44} {text}", flush=True)
            caught += is_caught
    print(f"{caught} of {len(names)} mutations caught")
    return int(caught < len(names))
