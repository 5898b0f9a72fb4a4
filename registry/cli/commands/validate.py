"""`validate`: examines configuration files without an agent."""

import logging
import os
import shlex
import sys
from contextlib import suppress
from pathlib import Path

from registry.app.validation import installed_schema, validate_paths
from registry.cli.command import FORMAT, CommandError, Invocation, command
from registry.cli.findings_report import json_report, print_report
from registry.cli.output import print_json
from registry.config.validation_report import KeyReport, KeyStatus, warning_lines
from registry.errors import ConfigError, FilesError, InvalidInput
from registry.values.text.goflags import Flag, switch


@command(
    "validate [options] FILE_OR_DIRECTORY...",
    Flag("config-format", "Read every file as hcl or json.", default=""),
    Flag("plugin-dir", "Load plugins from here too; repeatable.", repeat=True, metavar="path"),
    switch("quiet", "Print only errors."),
    switch("schema", "Print the JSON Schema of a file of definitions, for editors."),
    switch("strict", "Also fail for warnings, keys without effect, and what this host lacks."),
    FORMAT,
    http="",
    is_consuls=True,
)
def validate(call: Invocation) -> int:
    """Reports what an agent would do with configuration files and directories.

    It lists what works, what has no effect and what will fail. In a pipe, a
    configuration in which everything works gives only the last line. Files, addresses and users
    that this host lacks are named, but do not make the configuration invalid. Files that only add
    definitions or some keys to an agent need no data_dir. If data_dir is that of a Consul client,
    it also says what the agent would take over, and fails if a service or a check would be lost.
    For the configuration of applications, use `release check`.
    """

    if call["schema"]:
        if call.arguments:
            raise CommandError("-schema checks no files; leave out the files or -schema")
        print_json(installed_schema(call["plugin-dir"]))
        return 0
    if not call.arguments:
        raise CommandError("Must specify at least one config file or directory")
    # The report names a plugin's error. Without a handler, Python would also print its traceback.
    logging.getLogger("registry.plugins").addHandler(logging.NullHandler())
    try:
        findings, errors = validate_paths(call.arguments, call["config-format"], call["plugin-dir"])
    except ConfigError as error:
        raise CommandError("-config-format must be either 'hcl' or 'json") from error
    if hint := _release_hint(call.arguments, findings) if errors.found else "":
        failures = [finding for finding in findings if finding.verdict is KeyStatus.FAILS]
        if not any(failure.place for failure in failures):  # they only miss an agent's settings
            findings = [finding for finding in findings if finding not in failures]
            errors.found.clear()
        errors.found.append(ConfigError(hint))
    has_failures = any(each.verdict is KeyStatus.FAILS for each in findings)
    if call["strict"] and not errors.found:
        errors.found += map(ConfigError, warning_lines(findings))
    if call.wants_json:
        print_json(json_report(findings, errors.found))
        return 1 if errors.found else 0
    if not call["quiet"]:
        print_report(findings)
    if errors.found:
        # On a terminal, the report above already shows the errors, so do not repeat them.
        is_shown = sys.stdout.isatty() and sys.stderr.isatty() and not call["quiet"]
        details = (
            'see "Will fail" above'
            if is_shown and has_failures and not hint
            else errors.error.text()
        )
        sys.stdout.flush()
        raise CommandError(f"Config validation failed: {details}")
    if not call["quiet"]:
        print("Configuration is valid!")
    return 0


def _release_hint(paths: list[str], findings: list[KeyReport]) -> str:
    """Name `release check` if a directory has values for applications, and nothing for an agent."""
    from registry.appconfig.files.layout_detection import has_applications
    from registry.runtime.disk_tree import DiskTree

    if not any(finding.verdict is KeyStatus.WORKS for finding in findings):
        for path in filter(os.path.isdir, paths):
            with suppress(FilesError, InvalidInput):
                if has_applications(DiskTree(Path(path)).paths):
                    return (
                        f"{path} looks like the configuration of applications, not of an agent: "
                        f"run `registry release check {shlex.quote(path)}`"
                    )
    return ""
