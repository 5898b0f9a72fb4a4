"""Gives each agent in the container image the settings that the container offers.

The entry point passes its directories only to the command `agent …`. An agent also starts as
`consul agent …`, from a shell, or in place of the entry point, and must not run without an offered
`default_policy`, say. So the agent itself adds what is missing. It never adds `-data-dir`: that
flag would override a file's `data_dir`, and start a server without its data.
"""

import os
import stat
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from registry.cli.container_variables import validate_variables
from registry.escapes import escape_bytes
from registry.runtime.private_files import open_private
from registry.values.text.suffixes import format_suffix

#: Set in the image, to the directory where users mount their files.
IMAGE_CONFIG_DIR = "REGISTRY_IMAGE_CONFIG_DIR"

_LOCAL_CONFIG = "local.json"
_SUFFIXES = (".json", ".hcl", ".yaml", ".yml", ".toml")


def container_flags(
    arguments: Sequence[str], paths: Sequence[str], environment: Mapping[str, str]
) -> list[str]:
    """Return the flags that precede an agent's `arguments`, which name the configuration `paths`.

    Raises `ValueError` if a variable cannot be used.
    """
    flags = [*_address_flags("bind", environment), *_address_flags("client", environment)]
    validate_variables([*flags, *arguments], environment)
    directory = Path(environment.get("CONSUL_CONFIG_DIR") or environment[IMAGE_CONFIG_DIR])
    local = write_local_config(directory, environment)
    named = set(map(os.path.realpath, paths))
    if not named:
        return [f"-config-dir={directory}", *flags]
    if os.path.realpath(directory) in named:
        return flags
    if local and os.path.realpath(local) not in named:
        flags.insert(0, f"-config-file={local}")
    for path in sorted(directory.glob("[!.]*")):
        is_read = path == local or os.path.realpath(path) in named
        if format_suffix(path) in _SUFFIXES and not is_read:
            remedy = f"add -config-dir={directory}"
            text = f"{path} is not read, because the command names other configuration; {remedy}"
            print(f"==> {escape_bytes(text)}", file=sys.stderr)
    return flags


def _address_flags(flag: str, environment: Mapping[str, str]) -> list[str]:
    variable = f"CONSUL_{flag.upper()}"
    if words := environment.get(variable, "").split():
        if not words[0].startswith("-"):
            raise ValueError(f"{variable} must be a whole flag, such as -{flag}={words[0]}")
        return words
    name = environment.get(f"{variable}_INTERFACE")
    return [f'-{flag}={{{{ GetInterfaceIP "{name}" }}}}'] if name else []


def write_local_config(directory: Path, environment: Mapping[str, str]) -> Path | None:
    """Write CONSUL_LOCAL_CONFIG to a file that only its owner can read: it may contain secrets.

    Returns the file, or None without that variable. Raises `ValueError`.
    """
    if not (text := environment.get("CONSUL_LOCAL_CONFIG")):
        return None
    path = directory / _LOCAL_CONFIG
    content = os.fsencode(f"{text}\n")
    try:
        # Writing the same text would look like an edit to a running agent.
        is_private = path.exists() and stat.S_IMODE(path.stat().st_mode) == 0o600
        if not is_private or path.read_bytes() != content:
            with open(path, "wb", opener=open_private) as file:
                file.write(content)
    except OSError as error:
        raise ValueError(f"CONSUL_LOCAL_CONFIG cannot be used: {error}") from error
    return path
