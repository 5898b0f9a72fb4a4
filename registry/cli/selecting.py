"""Makes the flags of our own writing commands strict.

In a script, `-profile=$UNSET` looks like no flag at all, and would change every profile. So such a
flag must have a value, and may be repeated only if every value counts. Consul's commands keep Go's
rules, because scripts rely on them.
"""

from registry.cli.command import CommandSpec
from registry.cli.table import longest_name
from registry.values.text.goflags import Flag

#: The commands and groups that Consul lacks, and that change something.
_OWN_WRITES = (
    "acl token ensure",
    "drain",
    "kv purge",
    "kv rollback",
    "operator finish-upgrade",
    "operator migrate",
    "operator take-over",
    "release",
    "rotate",
    "undrain",
    "weight",
)

#: The commands of these groups that only read.
_READS = tuple(
    f"release {name}" for name in ("diff", "export", "import", "list", "show", "status", "wait")
)

#: Flags that select nothing. They describe a change, or say how to make it and show it. An empty
#: `-base` is the base of an empty registry.
_NOT_SELECTING = ("bake", "base", "format", "grace", "m", "reason", "steps", "timeout", "wait")


def is_own_write(name: str) -> bool:
    return bool(longest_name(name.split(), _OWN_WRITES)) and name not in _READS


def flags_to_parse(command: CommandSpec) -> tuple[Flag, ...]:
    """Return all flags of a command, with the strictness that applies to it."""
    if not is_own_write(command.name):
        return command.all_flags
    selecting = {flag.name for flag in command.flags if not flag.is_switch} - {*_NOT_SELECTING}
    selecting |= {"datacenter", "http-addr"}
    return tuple(
        flag._replace(once=not flag.repeat, needs_value=True) if flag.name in selecting else flag
        for flag in command.all_flags
    )
