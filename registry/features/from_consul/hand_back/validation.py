"""Asks the real Consul for its version, and whether it accepts this agent's configuration.

The program and its arguments come only from this host: see `installed_program`. Its output may
quote secrets, so callers get only the names of keys and files from it. The functions block.
"""

import json
import re
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from registry.config.files import ConfigSource
from registry.config.flags import AGENT_FLAGS, AgentFlags
from registry.config.formats import load_hcl
from registry.config.key_table import OLD_NAMES
from registry.config.merge import flattened, merged, nested
from registry.errors import StorageError
from registry.features.from_consul.hand_back.responses import Finding
from registry.features.from_consul.server.consul_log import (
    PROGRAM_FILE,
    PROGRAM_VARIABLE,
    installed_program,
)
from registry.runtime import start_state
from registry.runtime.private_files import replace_private_file
from registry.state.backup.consul.versions import Version, parse_version
from registry.values.text.quote import first_few

#: If `consul validate` fails, its output is saved under this name in the data directory.
OUTPUT_FILE = "consul-validate.log"

#: The time limit for one run of Consul, which normally takes a fraction of a second.
_RUN_LIMIT_S = 10

_NAMES_SHOWN = 20

_VERSION = re.compile(r"^Consul v(\S+)", re.MULTILINE)
#: Identifies the registry in the output of `consul version`. When the registry is run under the
#: name `consul`, it prints a Consul version too.
_OUR_REVISION = "Revision registry-"
_FLAG = re.compile(r"^  -([\w-]+)", re.MULTILINE)
_UNKNOWN_KEY = re.compile(r"\* invalid config key ([\w.\[\]-]{1,128})$", re.MULTILINE)

#: Maps configuration keys to their former names. When flags such as `-ui` are written to a file for
#: `consul validate`, the former names are used, because all versions of Consul know them.
_FORMER_NAMES = {new: old for old, new in OLD_NAMES.items()}


class InstalledConsul:
    """The Consul program on this host. Raises `StorageError` whenever it cannot be used."""

    def __init__(self, data_dir: Path) -> None:
        if (program := installed_program(data_dir)) is None:
            raise StorageError(
                f"Consul's program is not on the agent's path. Copy it to {data_dir / PROGRAM_FILE}"
            )
        self._program = program
        self._data_dir = data_dir
        self.version = self._read_version()

    def _read_version(self) -> Version:
        output = self._run("version").stdout
        found = _VERSION.search(output)
        try:
            return parse_version(found[1] if found and _OUR_REVISION not in output else "")
        except ValueError:
            raise StorageError(
                f"{self._program} is not Consul 1.7 or later. Replace it, or name another program "
                f"in {PROGRAM_VARIABLE}"
            ) from None

    def findings(
        self, node: str, flags: AgentFlags, sources: Sequence[ConfigSource]
    ) -> Iterator[Finding]:
        """Yield what would keep Consul from starting with these flags and their `sources`."""
        consul = f"On {node}, Consul {'.'.join(map(str, self.version))}"
        paths = [each for each in flags.paths if not _is_path_for_plugins(each, sources)]
        fragments = [
            text
            for text in flags.fragments
            if not any(each.text == text and is_for_plugins(each) for each in sources)
        ]
        left_out = [each for each in flags.paths if each not in paths]
        left_out += ["the -hcl for plugins"] * (len(fragments) < len(flags.fragments))
        left_out += ["-plugin-dir"] * bool(flags.plugin_dirs)
        if left_out:
            text = f"{consul} must be started without: {', '.join(left_out)}."
            yield Finding("note", "plugin-settings", text, "It was validated that way.")
        if unknown := self._unknown_flags(flags):
            text = f"{consul} does not have these flags: {', '.join(unknown)}."
            yield Finding("blocker", "configuration", text, "Restart the agent without them.")
        elif (reason := self._refusal(flags, paths, fragments)) is not None:
            remedy = (
                f"The output of `consul validate` is in {self._data_dir / OUTPUT_FILE}. Correct "
                "the file, or restart the agent with other flags. Give settings of plugins in a "
                "-hcl or -config-file of their own."
            )
            text = f"{consul} refuses the agent's configuration{reason}."
            yield Finding("blocker", "configuration", text, remedy)

    def _unknown_flags(self, flags: AgentFlags) -> list[str]:
        known = _FLAG.findall(self._run("agent", "-help").stdout)
        return [f"-{name}" for name, _, _ in _given(flags) if name not in known]

    def _refusal(
        self, flags: AgentFlags, paths: Sequence[str], fragments: Sequence[str]
    ) -> str | None:
        """Run `consul validate`, and return None if it succeeds.

        Otherwise return a text that names the unknown keys, or "". `consul validate` reads only
        files, so the agent's flags are written to temporary files.
        """
        values: dict[str, Any] = {}
        for _, key, value in _given(flags):
            values = merged(values, nested(_FORMER_NAMES.get(key, key), value))
        # `-config-format=json` applies to all files, so convert the HCL fragments. The reverse is
        # not needed, because the HCL parser also reads JSON.
        if flags.config_format == "json":
            fragments = [json.dumps(load_hcl(Path("-hcl"), each)) for each in fragments]
        files = {f"fragment-{number}.hcl": text for number, text in enumerate(fragments)}
        files["flags.json"] = json.dumps(values)
        options = [f"-config-format={flags.config_format}"] if flags.config_format else []
        with tempfile.TemporaryDirectory(dir=self._data_dir) as scratch:
            for name, text in files.items():
                Path(scratch, name).write_text(text)
            written = [f"{scratch}/{name}" for name in files]
            result = self._run("validate", *options, "--", *paths, *written)
        if result.returncode == 0:
            (self._data_dir / OUTPUT_FILE).unlink(missing_ok=True)
            return None
        replace_private_file(self._data_dir / OUTPUT_FILE, result.stdout.encode())
        if not (keys := sorted(_UNKNOWN_KEY.findall(result.stdout))):
            return ""
        place = " in its flags" if scratch in result.stdout else ""
        return f": it does not know {first_few(keys, _NAMES_SHOWN)}{place}"

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                [self._program, *arguments],
                cwd=start_state.directory(),
                env=start_state.environment(),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                errors="replace",
                timeout=_RUN_LIMIT_S,
                check=False,
            )
        except OSError as error:
            raise StorageError(f"{self._program} cannot be run: {error.strerror}") from error
        except subprocess.TimeoutExpired:
            raise StorageError(f"{self._program} has not ended after {_RUN_LIMIT_S} s") from None


def is_for_plugins(source: ConfigSource) -> bool:
    """Whether a source only configures plugins, including a log engine.

    The agent needs such settings until it stops, and Consul rejects them.
    """
    keys = source.written()
    has_others = not all(key.startswith(("plugins.", "log_engine")) for key in keys)
    return bool(keys) and not has_others and not any(source.decoded.definitions.values())


def _is_path_for_plugins(path: str, sources: Sequence[ConfigSource]) -> bool:
    found = [each for each in sources if Path(path) in (Path(each.name), Path(each.name).parent)]
    files = [each for each in found if Path(each.name).is_file()]
    return bool(files) and all(map(is_for_plugins, files))


def _given(flags: AgentFlags) -> Iterator[tuple[str, str, Any]]:
    """Yield `(flag name, configuration key, value)` for each setting given as a flag."""
    leaves = flags.values | flattened(flags.values)  # keep whole maps too, for `node_meta`
    return ((flag.name, key, leaves[key]) for flag, key in AGENT_FLAGS if key in leaves)
