"""Commands that work without an agent: keygen, validate, version."""

from __future__ import annotations

import base64
import json
import secrets
import sys

from registry import COMPATIBLE_VERSION, REVISION
from registry.cli.command import CommandError, Invocation, command
from registry.errors import ConfigError
from registry.goflags import Flag, switch

GOSSIP_KEY_BYTES = 32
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
    switch("quiet", "Print only errors."),
    FORMAT_FLAG,
    http="",
)
def validate(call: Invocation) -> int:
    """Reports what an agent would do with configuration files and directories.

    It lists what works, what is translated, what has no effect and what will fail. In a pipe, a
    configuration in which everything works gives only the last line. Files, addresses and users
    that this host lacks are named, but do not make the configuration invalid. Files that only add
    definitions or some keys to an agent need no data_dir.
    """
    from registry.agent.process.validation import validate_paths
    from registry.cli.commands.agent import watch_filter_error
    from registry.cli.findings_report import print_json, print_report

    if not call.arguments:
        raise CommandError("Must specify at least one config file or directory")
    if call["format"] not in ("pretty", "json"):
        raise CommandError(f"Unknown format: {call['format']}")
    try:
        findings, mistakes = validate_paths(
            call.arguments, watch_filter_error, call["config-format"], call["plugin-dir"]
        )
    except ConfigError as error:
        raise CommandError("-config-format must be either 'hcl' or 'json") from error
    if call["format"] == "json":
        print_json(findings, mistakes.found)
        return 1 if mistakes.found else 0
    if not call["quiet"]:
        print_report(findings)
    if mistakes.found:
        # Both outputs on one screen would show each mistake twice.
        is_shown = sys.stdout.isatty() and sys.stderr.isatty() and not call["quiet"]
        details = 'see "Will fail" above' if is_shown else mistakes.error.text()
        sys.stdout.flush()
        raise CommandError(f"Config validation failed: {details}")
    if not call["quiet"]:
        print("Configuration is valid!")
    return 0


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
