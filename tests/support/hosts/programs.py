"""Programs for the hosts that Debian lacks, or builds without a part that a recipe needs."""

import subprocess
from pathlib import Path

from support.hosts.lab import CACHE
from support.platforms.client_packages import need


def from_conda(name: str, version: str) -> Path:
    """Return the program of conda-forge's package `name`, which is installed once."""
    prefix = CACHE / f"conda-{name}-{version}"
    if not (prefix / "bin" / name).exists():
        options = ("--yes", "--quiet", "--override-channels", "--channel", "conda-forge")
        command = [need("micromamba"), "create", *options, f"--prefix={prefix}"]
        subprocess.run([*command, f"{name}={version}"], check=True)
    return prefix / "bin" / name
