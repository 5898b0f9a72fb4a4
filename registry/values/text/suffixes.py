"""The suffix that tells the format of a configuration file."""

from pathlib import PurePath


def format_suffix(path: PurePath) -> str:
    """Return the suffix in lower case. Skipping `acl.HCL` would turn access control off."""
    return path.suffix.lower()
