"""`release check`: validates a directory, and compares it with a commit, without an agent."""

import io
import re
import sys
from collections import defaultdict
from contextlib import redirect_stdout
from pathlib import Path
from typing import Final

from msgspec import Struct, field

from registry.api_objects.base import ApiObject
from registry.api_objects.release_plans import (
    ReleaseChangeObject,
    ReleaseComparisonObject,
    ReleaseFileObject,
)
from registry.appconfig.difference import difference
from registry.appconfig.directory import Directory
from registry.appconfig.files.tree import Tree
from registry.appconfig.revisions.plan_objects import file_changes
from registry.appconfig.validation import shared_file_error
from registry.appconfig.working_copy import WorkingCopy
from registry.cli.command import Invocation, command, fails_as
from registry.cli.on_call import screen
from registry.cli.release.directory import LocalDirectory
from registry.cli.release.plans import names_text, print_difference, warn
from registry.cli.release.values import print_exact
from registry.errors import FilesError, InvalidInput
from registry.values.text.goflags import Flag

_NOT_CHECKED: Final = "Not checked, since only a cluster knows them: secrets, overrides and holds."
#: GitHub accepts 65,536 characters in a comment.
_MARKDOWN_CHARACTERS_MAX: Final = 60_000
_NO_FILES: Final = Directory(Tree(), {}, {}, [])


class _Error(ApiObject, frozen=True):
    applications: list[str]  # empty if nothing would be released at all
    text: str

    @property
    def line(self) -> str:
        return f"{names_text(self.applications)}: {self.text}".removeprefix(": ")


class _Report(Struct, rename="pascal"):
    """The result of a check, and the output of -format=json."""

    valid: bool = False
    errors: list[_Error] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    applications: list[str] = field(default_factory=list)
    files: list[ReleaseFileObject] = field(default_factory=list)
    changes: list[ReleaseChangeObject] = field(default_factory=list)
    more: bool = False
    note: str = _NOT_CHECKED


def _format(text: str) -> str:
    if text.lower() not in ("pretty", "json", "markdown"):
        raise ValueError("the formats are pretty, json and markdown")
    return text.lower()


@command(
    "release check [options] DIRECTORY",
    Flag(
        "since", "Also show what changes since this git commit.", default="", metavar="ref"
    ).strict(),
    Flag(
        "format",
        "Output format: pretty, json, or markdown for a pull request. Default: pretty",
        _format,
        "pretty",
    ),
    http="",
    flags_anywhere=True,
    is_read=True,
)
def check(call: Invocation) -> int:
    """Checks the files that `release apply` would send. It needs no agent, token or network.

    It applies the parsers, limits and schemas of a first release, and lists every error. The exit
    status is 0 if the files are valid, and otherwise 1. Files that git ignores are left out.

    $ registry release check config/
    $ registry release check config/ -since=origin/main -format=markdown
    """
    report = _Report()
    try:
        _fill(report, LocalDirectory(Path(call.only_argument("DIRECTORY"))), call["since"])
    except (FilesError, InvalidInput) as error:
        report.errors.append(_Error([], str(error)))
    report.valid = not report.errors
    if call.wants_json:
        print_exact(report)
    elif call["format"] == "markdown":
        _print_markdown(report, call["since"])
    else:
        _print_text(report, call["since"])
    return 0 if report.valid else 1


def _fill(report: _Report, files: LocalDirectory, since: str) -> None:
    report.warnings += files.left_out()
    old = _earlier(report, files, since) if since else None
    directory = Directory.read(files, old)
    report.warnings += files.left_out_links(directory.meanings)
    report.applications = directory.applications
    report.files = file_changes([], directory.meanings)
    try:
        problems, warnings = directory.validate()
    except InvalidInput as error:
        # That error is about the whole directory, and names at most one of the broken files.
        tree = directory.tree
        texts = [file.error for file in tree.files] + [place.error for place in tree.places]
        named = shared_file_error(tree)
        others = [text for text in dict.fromkeys(texts) if text and text != named]
        report.errors += (_Error([], text) for text in (str(error), *others))
        return
    report.warnings += warnings
    apps_by_error = defaultdict(list)
    for problem in problems:
        for text in problem.errors:
            apps_by_error[text].append(problem.application)
    report.errors += (_Error(apps, text) for text, apps in apps_by_error.items())
    if old:
        compared = difference(old, directory)
        report.files = compared.files
        report.changes = compared.changes
        report.more = compared.more
        report.warnings += compared.warnings


def _earlier(report: _Report, files: LocalDirectory, since: str) -> Directory:
    """Read the directory at a commit. A change that repairs it must not fail for its errors."""
    with fails_as("Error with -since"), files.at(since) as checkout:
        try:
            return WorkingCopy().read(checkout) if checkout else _NO_FILES
        except (FilesError, InvalidInput) as error:
            report.warnings.append(f"all is shown as new, because of an error at {since}: {error}")
            return _NO_FILES


def _print_text(report: _Report, since: str) -> None:
    _print_changes(report, since)
    for warning in report.warnings:
        warn(warning)
    sys.stdout.flush()
    for error in report.errors:
        print(f"Error! {screen.plain(error.line)}", file=sys.stderr)
    if report.valid:
        print(f"Success! {_verdict(report)}\n{report.note}")


def _print_changes(report: _Report, since: str) -> None:
    if any(file.action for file in report.files):
        print_difference(
            ReleaseComparisonObject(report.files, report.changes, [], report.more, [], [])
        )
    elif since and report.valid:
        screen.say(f"No changes since {since}.")


def _verdict(report: _Report) -> str:
    if report.errors:
        return f"The configuration has {screen.counted(len(report.errors), 'error')}."
    file_count = sum(file.action != "removed" for file in report.files)
    return f"The configuration is valid: {screen.counted(file_count, 'file')} checked."


def _print_markdown(report: _Report, since: str) -> None:
    """Print all that comes from the files in one code block, where it cannot be markup."""
    with redirect_stdout(io.StringIO()) as output:
        for error in report.errors:
            screen.say(f"Error! {error.line}")
        for warning in report.warnings:
            screen.say(f"Warning: {warning}")
        _print_changes(report, since)
    text = output.getvalue()
    print(f"**{_verdict(report)}**\n")
    if shown := text[:_MARKDOWN_CHARACTERS_MAX].rstrip("\n"):
        fence = "`" * (1 + max(map(len, ["``", *re.findall("`+", shown)])))
        print(f"{fence}text\n{shown}\n{fence}\n")
    if len(text) > _MARKDOWN_CHARACTERS_MAX:
        print("The rest is too long for a pull request: run the command without `-format`.\n")
    print(report.note)
