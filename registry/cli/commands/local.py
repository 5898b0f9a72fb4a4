"""Commands that work without an agent: keygen, validate, version."""

from __future__ import annotations

import base64
import json
import re
import secrets
from collections.abc import Sequence
from typing import Any

from registry import COMPATIBLE_VERSION, __version__
from registry.cli.command import CommandError, Invocation, command
from registry.errors import ConfigError
from registry.goflags import Flag, switch

GOSSIP_KEY_BYTES = 32
#: Identifies this program. Consul shows a commit here.
REVISION = f"registry-{__version__}"
PROTOCOL_DEFAULT, PROTOCOL_MIN, PROTOCOL_MAX = 2, 2, 3

FORMAT_FLAG = Flag("format", "pretty or json; default pretty.", default="pretty")


@command("keygen [options]", http="")
def keygen(call: Invocation) -> None:
    """Prints a new key for gossip encryption."""
    print(base64.b64encode(secrets.token_bytes(GOSSIP_KEY_BYTES)).decode())


@command(
    "validate [options] FILE_OR_DIRECTORY...",
    Flag("config-format", "Read every file as hcl or json.", default=""),
    Flag("plugin-dir", "Load plugins from here too; repeatable.", repeat=True, metavar="path"),
    switch("quiet", "Print nothing if the configuration is valid."),
    FORMAT_FLAG,
    http="",
)
def validate(call: Invocation) -> int:
    """Checks configuration files and directories as the agent would at its start.

    Files that hold only services, checks and watches need no data_dir.
    """
    from registry.agent.process.startup import validate_paths

    if not call.arguments:
        raise CommandError("Must specify at least one config file or directory")
    if call["format"] not in ("pretty", "json"):
        raise CommandError(f"Unknown format: {call['format']}")
    problems: Sequence[ConfigError] = ()
    warnings: Sequence[str] = ()
    try:
        warnings = validate_paths(
            call.arguments, call["config-format"], call["plugin-dir"]
        ).warnings
    except ConfigError as problem:
        if problem.field == "config-format":
            raise CommandError("-config-format must be either 'hcl' or 'json") from problem
        if call["format"] == "pretty":
            raise CommandError(f"Config validation failed: {problem.text()}") from problem
        problems = problem.problems
    if call["format"] == "json":
        facts = {
            "Valid": not problems,
            "Problems": [_problem_view(each) for each in problems],
            "Warnings": list(warnings),
        }
        print(json.dumps(facts, indent=4))
    elif not call["quiet"]:
        print("Configuration is valid!")
    return 1 if problems else 0


def _problem_view(problem: ConfigError) -> dict[str, Any]:
    """A configuration error as JSON data. `Line` is 0 if it is unknown."""
    where = re.fullmatch(r"(?s)(.*?)(?::(\d+))?(?::\d+)?", problem.file or "")
    assert where is not None, "each part may be empty"
    return {
        "File": where[1],
        "Line": int(where[2] or 0),
        "Key": problem.field or "",
        "Reason": problem.reason,
    }


@command("version [options]", FORMAT_FLAG, http="")
def version(call: Invocation) -> None:
    """Shows the level of the API and the version of this program."""
    if call["format"] == "json":
        rpc = {"Default": PROTOCOL_DEFAULT, "Min": PROTOCOL_MIN, "Max": PROTOCOL_MAX}
        facts = {
            "Version": COMPATIBLE_VERSION,
            "Revision": REVISION,
            "Prerelease": "",
            "RPC": rpc,
        }
        print(json.dumps(facts, indent=4))
        return
    if call["format"] != "pretty":
        raise CommandError(f"Unknown format: {call['format']}")
    # Existing scripts read the API level from the first line.
    print(f"Consul v{COMPATIBLE_VERSION}")
    print(f"Revision {REVISION}")
    print(
        f"Protocol {PROTOCOL_DEFAULT} spoken by default, "
        f"understands {PROTOCOL_MIN} to {PROTOCOL_MAX} (agent will automatically use "
        f"protocol >{PROTOCOL_DEFAULT} when speaking to compatible agents)"
    )
