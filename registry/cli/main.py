"""Finds the command by its name and runs it.

For a help text or an unknown command, only the table below is loaded. The module of a command is
imported when the command runs, so `registry kv get` does not import the agent.
"""

from __future__ import annotations

import atexit
import gc
import os
import sys
from collections.abc import Container, Sequence
from importlib import import_module
from itertools import dropwhile, takewhile

from registry.cli.command import DEFINED, PROGRAM, CommandError, CommandSpec, Invocation, UsageError
from registry.cli.output import drop_output, warn, write_utf8
from registry.errors import RegistryError
from registry.goflags import FlagError, HelpWanted, parse_flags

#: Command -> (module, summary). In a name with several words, the first words are groups. A module
#: is in `registry.cli.commands`, unless its name starts with another package of `registry.cli`.
COMMANDS = {
    "acl auth-method create": ("acl.auth_methods", "Create an auth method"),
    "acl auth-method delete": ("acl.auth_methods", "Delete an auth method"),
    "acl auth-method list": ("acl.auth_methods", "List auth methods"),
    "acl auth-method read": ("acl.auth_methods", "Show an auth method"),
    "acl auth-method update": ("acl.auth_methods", "Change an auth method"),
    "acl binding-rule create": ("acl.binding_rules", "Create a binding rule"),
    "acl binding-rule delete": ("acl.binding_rules", "Delete a binding rule"),
    "acl binding-rule list": ("acl.binding_rules", "List binding rules"),
    "acl binding-rule read": ("acl.binding_rules", "Show a binding rule"),
    "acl binding-rule update": ("acl.binding_rules", "Change a binding rule"),
    "acl bootstrap": ("acl.tokens", "Create the first token"),
    "acl explain": ("acl.explain", "Say what a token may do, and why"),
    "acl policy create": ("acl.policies", "Create a policy"),
    "acl policy delete": ("acl.policies", "Delete a policy"),
    "acl policy list": ("acl.policies", "List policies"),
    "acl policy read": ("acl.policies", "Show a policy"),
    "acl policy update": ("acl.policies", "Change a policy"),
    "acl role create": ("acl.roles", "Create a role"),
    "acl role delete": ("acl.roles", "Delete a role"),
    "acl role list": ("acl.roles", "List roles"),
    "acl role read": ("acl.roles", "Show a role"),
    "acl role update": ("acl.roles", "Change a role"),
    "acl set-agent-token": ("acl.tokens", "Give a token to an agent"),
    "acl suggest": ("acl.explain", "Write the smallest policy for what a token did"),
    "acl templated-policy list": ("acl.templates", "List templated policies"),
    "acl templated-policy preview": ("acl.templates", "Show the rules of a templated policy"),
    "acl templated-policy read": ("acl.templates", "Show a templated policy"),
    "acl token clone": ("acl.tokens", "Copy a token"),
    "acl token create": ("acl.tokens", "Create a token"),
    "acl token delete": ("acl.tokens", "Delete a token"),
    "acl token list": ("acl.tokens", "List tokens"),
    "acl token read": ("acl.tokens", "Show a token"),
    "acl token update": ("acl.tokens", "Change a token"),
    "acl translate-rules": ("acl.policies", "Convert the rules of a legacy token"),
    "agent": ("agent", "Run an agent"),
    "catalog datacenters": ("catalog", "List datacenters"),
    "catalog nodes": ("catalog", "List nodes"),
    "catalog services": ("catalog", "List services"),
    "config delete": ("config_entries", "Delete a configuration entry"),
    "config list": ("config_entries", "List the configuration entries of a kind"),
    "config read": ("config_entries", "Show a configuration entry"),
    "config write": ("config_entries", "Create or replace a configuration entry"),
    "debug": ("debug", "Collect information for troubleshooting"),
    "docs": ("docs", "Read the documentation"),
    "event": ("event", "Send a user event"),
    "exec": ("remote_exec", "Run a command on many nodes"),
    "force-leave": ("cluster", "Mark a failed member as left"),
    "info": ("cluster", "Show statistics of an agent"),
    "join": ("cluster", "Tell an agent to join a cluster"),
    "keygen": ("local", "Make a gossip encryption key"),
    "keyring": ("keyring", "Manage gossip encryption keys"),
    "kv delete": ("kv", "Delete a key or a prefix"),
    "kv export": ("kv", "Print a prefix as JSON"),
    "kv get": ("kv", "Read keys"),
    "kv import": ("kv_import", "Import the output of kv export"),
    "kv put": ("kv", "Write a key"),
    "leave": ("cluster", "Make an agent leave gracefully"),
    "lock": ("lock", "Run a program while holding a lock"),
    "login": ("acl.login", "Exchange a bearer token for an ACL token"),
    "logout": ("acl.login", "Destroy a token from login"),
    "maint": ("maint", "Show or switch maintenance mode"),
    "members": ("cluster", "List the members of the cluster"),
    "monitor": ("cluster", "Follow the log of an agent"),
    "operator autopilot get-config": ("operator", "Show the settings of autopilot"),
    "operator autopilot set-config": ("operator", "Change the settings of autopilot"),
    "operator autopilot state": ("operator", "Show the health and the role of each server"),
    "operator migrate": ("operator", "Move the log to PostgreSQL, etcd or Raft"),
    "operator ok-to-stop": ("operator", "Tell whether an agent can be stopped now"),
    "operator raft list-peers": ("operator", "List the servers in the Raft configuration"),
    "operator raft remove-peer": ("operator", "Remove a server from the Raft configuration"),
    "operator raft transfer-leader": ("operator", "Make another server the leader"),
    "operator usage instances": ("usage", "Count nodes, services and instances"),
    "plugins check": ("plugins", "Test plugins without an agent"),
    "plugins info": ("plugins", "Show one plugin of an agent"),
    "plugins list": ("plugins", "List the plugins of an agent"),
    "plugins new": ("new_plugin", "Create the package of a new plugin"),
    "reload": ("cluster", "Make an agent read its configuration again"),
    "rtt": ("rtt", "Estimate the round-trip time between two nodes"),
    "services deregister": ("services", "Deregister services from the agent"),
    "services register": ("services", "Register services with the agent"),
    "snapshot decode": ("snapshot_content", "Print the content of a snapshot file as JSON"),
    "snapshot inspect": ("snapshot_content", "Verify and describe a snapshot file"),
    "snapshot restore": ("snapshot", "Replace the state with a snapshot file"),
    "snapshot save": ("snapshot", "Save the state into a file"),
    "tls ca create": ("tls.create", "Create a certificate authority"),
    "tls cert create": ("tls.create", "Create a certificate for an agent or a client"),
    "validate": ("local", "Check configuration files"),
    "version": ("local", "Show the version"),
    "watch": ("watch", "Print a view once, or run a program on each change"),
}

GROUPS = {
    "acl": "Manage access control",
    "acl auth-method": "Manage the methods that verify logins",
    "acl binding-rule": "Manage the rules that give rights to logins",
    "acl policy": "Manage policies",
    "acl role": "Manage roles",
    "acl templated-policy": "Show the built-in templates of policies",
    "acl token": "Manage tokens",
    "catalog": "Query the catalog",
    "config": "Work with configuration entries",
    "kv": "Work with the key-value store",
    "operator": "Manage the servers of a cluster",
    "operator autopilot": "Show or change the settings of autopilot",
    "operator raft": "Show or change the Raft configuration",
    "operator usage": "Count what is registered",
    "plugins": "Show, test and create plugins",
    "services": "Work with an agent's services",
    "snapshot": "Save, inspect and restore the state of the servers",
    "tls": "Create certificates",
    "tls ca": "Create certificate authorities",
    "tls cert": "Create certificates that an authority has signed",
}

#: The largest number of words in the name of a command or group.
NAME_WORDS_MAX = 3

HELP_FLAGS = ("-h", "-help", "--help")
HELP_WORDS = (*HELP_FLAGS, "help")
VERSION_WORDS = ("-v", "-version", "--version")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command line and return its exit status: 127 if the command does not exist."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    if arguments is None:
        # The process is ours. Do not search its modules for garbage while they load, or at exit.
        gc.set_threshold(50_000)
        atexit.register(gc.freeze)
    if "COMP_LINE" in os.environ:
        from registry.cli.completion import complete

        return complete(os.environ["COMP_LINE"], os.environ.get("COMP_POINT"))
    write_utf8()
    try:
        status = _dispatch(words)
        if words[:1] != ["agent"]:  # a lost log line is no failure of an agent
            sys.stdout.flush()  # flush here, where a closed pipe is handled
        return status
    except (CommandError, RegistryError) as problem:
        from registry.cli.denials import warn_of_denial

        warn(str(problem) if isinstance(problem, CommandError) else f"Error: {problem}")
        warn_of_denial(problem)
        return 1
    except BrokenPipeError:
        # The reader has closed the pipe (`registry kv export | head`), so print no message.
        drop_output()
        return 1
    except OSError as problem:
        warn(f"Error: {problem.strerror or problem}")
        drop_output()
        return 1
    except KeyboardInterrupt:
        return 130


def _dispatch(words: list[str]) -> int:
    if not words:
        print(overview(), file=sys.stderr)
        return 127
    first = words[0]
    if first in HELP_WORDS:
        return _show_help(words[1:])
    if first in VERSION_WORDS:
        return run(load("version"), words[1:])
    if first in ("-autocomplete-install", "-autocomplete-uninstall"):
        from registry.cli.completion import install, uninstall

        return (install if first.endswith("-install") else uninstall)()
    if name := longest_name(words, COMMANDS):
        return run(load(name), words[len(name.split()) :])
    if group := longest_name(words, GROUPS):
        return _show_group(group, words[len(group.split()) :])
    if first.startswith("-"):
        return _report_early_flags(words)
    return _run_from_plugin(words)


def longest_name(words: Sequence[str], names: Container[str]) -> str:
    """The longest of these names that the words start with, or ""."""
    for length in range(NAME_WORDS_MAX, 0, -1):
        name = " ".join(words[:length])
        if name in names:
            return name
    return ""


def _show_group(group: str, words: list[str]) -> int:
    """Print the help of a group. Returns 1 unless the help was requested."""
    wanted = any(word in HELP_WORDS for word in words)
    print(group_help(group), file=sys.stdout if wanted else sys.stderr)
    if words and not wanted:
        warn(f"\nThere is no command {PROGRAM} {group} {words[0]}.")
    return 0 if wanted else 1


def _report_early_flags(words: list[str]) -> int:
    """Report flags before the command, and print the help of the command after them."""
    rest = list(dropwhile(lambda word: word.startswith("-"), words))
    if any(word in HELP_FLAGS for word in words):
        return _show_help([word for word in rest if word not in HELP_FLAGS])
    name = longest_name(rest, {*COMMANDS, *GROUPS})
    if not name:
        return _unknown(words)
    warn(
        "Invalid flags before the subcommand. If these flags are for\n"
        "the subcommand, please put them after the subcommand.\n"
    )
    print(load(name).help() if name in COMMANDS else group_help(name), file=sys.stderr)
    return 1


def _show_help(words: list[str]) -> int:
    if name := longest_name(words, COMMANDS):
        return run(load(name), ["-h"])
    if name := longest_name(words, GROUPS):
        print(group_help(name))
    elif words:
        return _run_from_plugin([*words, "-h"])
    else:
        print(overview() + _plugins_overview())
    return 0


def load(name: str) -> CommandSpec:
    """Import the module of a command and return the command."""
    module = COMMANDS[name][0]
    import_module(f"registry.cli.{module}" if "." in module else f"registry.cli.commands.{module}")
    return DEFINED[name]


def run(command: CommandSpec, words: Sequence[str]) -> int:
    """Parse the command's flags and run it. For invalid flags, print its help on standard error."""
    try:
        if command.raw:
            return command.run(Invocation(command, parse_flags((), ()), list(words))) or 0
        flags = parse_flags(command.all_flags, words, anywhere=command.flags_anywhere)
        if not command.takes_program and _wants_help(words):
            raise HelpWanted
        return command.run(Invocation(command, flags, flags.arguments)) or 0
    except HelpWanted:
        print(command.help())
        return 0
    except FlagError as problem:
        warn(str(problem))
    except UsageError as problem:
        if str(problem):
            warn(f"{problem}\n")
    print(command.help(), file=sys.stderr)
    return 1


def _wants_help(words: Sequence[str]) -> bool:
    """Return whether a help flag occurs anywhere before a `--`, even after arguments."""
    return any(word in HELP_FLAGS for word in takewhile(lambda word: word != "--", words))


def _run_from_plugin(words: list[str]) -> int:
    """Run a command of a plugin. Plugins load slowly, so only if no built-in command matches."""
    from registry.cli.commands.plugins import cli_commands, run_command

    commands = cli_commands()
    if name := longest_name(words, commands):
        return run_command(commands[name], words[len(name.split()) :])
    return _unknown(words)


def _unknown(words: list[str]) -> int:
    """Print the overview, and the error below it, where it is visible."""
    print(overview(), file=sys.stderr)
    warn(f"\nThere is no command {PROGRAM} {words[0]}.")
    return 127


def overview() -> str:
    """The help text of the whole program."""
    return (
        f"Usage: {PROGRAM} [--version] [--help] <command> [<args>]\n\n"
        "Available commands are:\n" + _listing(_summaries(""))
    )


def _plugins_overview() -> str:
    """The commands of plugins for the overview. Loading them is slow, so only for help requests."""
    from registry.cli.commands.plugins import cli_commands

    found = {name: command.help for name, command in cli_commands().items()}
    return "\n\nCommands of plugins:\n" + _listing(found) if found else ""


def group_help(group: str) -> str:
    """The help text of a group, with its commands and sub-groups."""
    return (
        f"Usage: {PROGRAM} {group} <subcommand> [options] [args]\n\n  {GROUPS[group]}.\n\n"
        "Subcommands:\n" + _listing(_summaries(group))
    )


def _summaries(group: str) -> dict[str, str]:
    """The commands and groups directly in a group, by their last word. "" is the whole program."""
    every = {name: about for name, (_, about) in COMMANDS.items()} | GROUPS
    return {name.split()[-1]: every[name] for name in every if name.rpartition(" ")[0] == group}


def _listing(names: dict[str, str]) -> str:
    width = max(map(len, names))
    return "\n".join(f"    {name.ljust(width)}    {names[name]}" for name in sorted(names))
